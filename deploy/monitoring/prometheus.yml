# Prometheus asks a manager for the cluster's nodes and tasks, so this file lists no address.

global:
  # The alert about a missing leader waits only 10 s, so it needs frequent samples.
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  # Scrape swarmd on each node. The port must be the one in the node's `metrics-addr`.
  - job_name: swarm
    dockerswarm_sd_configs:
      - {host: "unix:///var/run/docker.sock", role: nodes, port: 9323, refresh_interval: 15s}
    relabel_configs:
      - &hostname_as_instance
        source_labels: [__meta_dockerswarm_node_hostname]
        target_label: instance

  # Scrape the tasks of each service that has the label `prometheus-job` and is attached to the
  # network `monitoring`. The label `prometheus-port` gives the port.
  - job_name: tasks
    scrape_interval: 15s
    # One task must not fill the memory of a Prometheus that all stacks share.
    sample_limit: 50000
    body_size_limit: 20MB
    dockerswarm_sd_configs: &labelled_tasks
      - host: unix:///var/run/docker.sock
        role: tasks
        refresh_interval: 15s
        filters:
          - {name: desired-state, values: [running]}
          - {name: label, values: [prometheus-job]}
    relabel_configs:
      - &only_on_our_network
        source_labels: [__meta_dockerswarm_network_name]
        regex: monitoring
        action: keep
      - &port_from_label
        source_labels: [__address__, __meta_dockerswarm_service_label_prometheus_port]
        regex: (.+):\d+;(\d+)
        replacement: $1:$2
        target_label: __address__
      - source_labels: [__meta_dockerswarm_service_label_prometheus_job]
        target_label: job
      - *hostname_as_instance
      # Without this label, two tasks of a service on one node would write to the same series.
      - source_labels: [__meta_dockerswarm_task_id]
        target_label: task_id

# Send alerts to the service with the label `prometheus-job=alertmanager`, if there is one.
alerting:
  alertmanagers:
    - dockerswarm_sd_configs: *labelled_tasks
      relabel_configs:
        - source_labels: [__meta_dockerswarm_service_label_prometheus_job]
          regex: alertmanager
          action: keep
        - *only_on_our_network
        - *port_from_label
