# Tells Grafana where Prometheus is.
apiVersion: 1
datasources:
  - name: Prometheus
    type: prometheus
    access: proxy
    url: http://prometheus:9090
    isDefault: true
    jsonData:
      # Grafana chooses the window of rate() from this. It is the longest scrape interval.
      timeInterval: 15s
