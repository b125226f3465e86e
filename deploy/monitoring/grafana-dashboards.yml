# Tells Grafana to load the dashboards in this folder.
apiVersion: 1
providers:
  - name: swarm
    type: file
    options:
      path: /etc/grafana/dashboards
