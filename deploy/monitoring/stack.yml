# Prometheus, Grafana and node-exporter. docs/how-to/monitor.md explains how to use them.
# `swarmctl addon enable monitoring` deploys this file. To deploy a changed copy, create the secret if it is missing:
#
#   swarmctl secret create grafana-password FILE
#   swarmctl stack deploy -c deploy/monitoring/stack.yml monitoring
#
# The ports are open only on 127.0.0.1, because Prometheus has no password and neither port has TLS.

services:
  prometheus:
    image: prom/prometheus:v3.13.5
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      # Prometheus shares its disk with a manager, so it must not fill it.
      - --storage.tsdb.retention.size=2GB
    configs:
      - {source: prometheus, target: /etc/prometheus/prometheus.yml}
      - {source: alerts, target: /etc/prometheus/alerts.yml}
    volumes:
      - prometheus:/prometheus
      - /var/run/swarm/docker-read.sock:/var/run/docker.sock
    networks: [default, monitoring]
    ports:
      - {target: 9090, published: 9090, host_ip: 127.0.0.1, mode: host}
    deploy:
      # Each manager runs its own Prometheus, so you still get alerts when a manager dies.
      mode: global
      placement:
        constraints: [node.role == manager]

  grafana:
    image: grafana/grafana:13.4.1
    environment:
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/swarm.json
      # Every user of every node can reach Grafana, so it must not start with its default password.
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/grafana-password
    secrets: [grafana-password]
    configs:
      - {source: grafana-datasource, target: /etc/grafana/provisioning/datasources/swarm.yml}
      - {source: grafana-dashboards, target: /etc/grafana/provisioning/dashboards/swarm.yml}
      - {source: grafana-swarm, target: /etc/grafana/dashboards/swarm.json}
    volumes:
      - grafana:/var/lib/grafana
    ports:
      - 127.0.0.1:3000:3000

  node-exporter:
    image: prom/node-exporter:v1.13.1
    # These collectors would measure the container's network instead of the node's.
    command: [--no-collector.netdev, --no-collector.netstat, --no-collector.sockstat]
    volumes:
      # swarmprom's dashboards look for the node's disk at /rootfs.
      - /:/rootfs:ro
    networks: [monitoring]
    restart: always
    deploy:
      mode: global
      labels: {prometheus-job: node-exporter, prometheus-port: "9100"}

networks:
  # Attach your own services to this network to let Prometheus reach them.
  monitoring: {name: monitoring}

volumes:
  prometheus:
  grafana:

secrets:
  grafana-password: {external: true}

configs:
  prometheus: {file: prometheus.yml}
  alerts: {file: alerts.yml}
  grafana-datasource: {file: grafana-datasource.yml}
  grafana-dashboards: {file: grafana-dashboards.yml}
  grafana-swarm: {file: grafana-swarm.json}
