# Run these tests with `promtool test rules deploy/monitoring/alerts_test.yml`.
# Each series has one value for every 5 s, so `1x11` is one minute of ones. `_` is a missing value.

rule_files: [alerts.yml]
evaluation_interval: 5s

tests:
  - name: A short election raises no alert, but 10 s without a leader do
    interval: 5s
    input_series:
      - series: swarm_raft_has_leader{instance="n1"}
        values: 1x11 0 1x10 0x11 1x11
    alert_rule_test:
      - {alertname: SwarmNoLeader, eval_time: 1m, exp_alerts: []}
      - {alertname: SwarmNoLeader, eval_time: 2m5s, exp_alerts: []}
      - alertname: SwarmNoLeader
        eval_time: 2m10s
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No manager reports a leader. Containers keep running, but nothing can change.
              runbook_url: docs/reference/alerts.md#swarmnoleader
      - {alertname: SwarmNoLeader, eval_time: 3m, exp_alerts: []}

  - name: The leader is also missing if no manager answers
    interval: 5s
    input_series:
      - series: swarm_raft_has_leader{instance="n1"}
        values: 1x11 stale
    alert_rule_test:
      - {alertname: SwarmNoLeader, eval_time: 1m5s, exp_alerts: []}
      - alertname: SwarmNoLeader
        eval_time: 1m10s
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No manager reports a leader. Containers keep running, but nothing can change.
              runbook_url: docs/reference/alerts.md#swarmnoleader

  - name: One of three managers is away for two minutes
    interval: 5s
    input_series:
      - series: swarm_raft_peer_reachable{instance="n1", node="n1"}
        values: 1x60
      - series: swarm_raft_peer_reachable{instance="n1", node="n2"}
        values: 1x60
      - series: swarm_raft_peer_reachable{instance="n1", node="n3"}
        values: 1x11 0x23 1x24
    alert_rule_test:
      - {alertname: SwarmCannotLoseManager, eval_time: 1m55s, exp_alerts: []}
      - alertname: SwarmCannotLoseManager
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: If one more manager fails, the cluster has no leader.
              runbook_url: docs/reference/alerts.md#swarmcannotlosemanager
      - {alertname: SwarmCannotLoseManager, eval_time: 3m35s, exp_alerts: []}

  - name: Five managers can lose one, but not two
    interval: 5s
    input_series:
      - series: swarm_raft_peer_reachable{instance="n1", node="n1"}
        values: 1x60
      - series: swarm_raft_peer_reachable{instance="n1", node="n2"}
        values: 1x60
      - series: swarm_raft_peer_reachable{instance="n1", node="n3"}
        values: 1x60
      - series: swarm_raft_peer_reachable{instance="n1", node="n4"}
        values: 1x23 0x36
      - series: swarm_raft_peer_reachable{instance="n1", node="n5"}
        values: 0x60
    alert_rule_test:
      - {alertname: SwarmCannotLoseManager, eval_time: 2m55s, exp_alerts: []}
      - alertname: SwarmCannotLoseManager
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: If one more manager fails, the cluster has no leader.
              runbook_url: docs/reference/alerts.md#swarmcannotlosemanager

  - name: A single manager raises no alert
    interval: 5s
    input_series:
      - series: swarm_raft_peer_reachable{instance="n1", node="n1"}
        values: 1x60
    alert_rule_test:
      - {alertname: SwarmCannotLoseManager, eval_time: 5m, exp_alerts: []}

  - name: The fourth election raises an alert, and a manager that lags doesn't
    interval: 5s
    input_series:
      - series: swarm_raft_term{instance="n1"}
        values: 10x11 11x11 12x11 13x11 14x200
      - series: swarm_raft_term{instance="n2"}
        values: 2x248
    alert_rule_test:
      - {alertname: SwarmFrequentElections, eval_time: 3m55s, exp_alerts: []}
      - alertname: SwarmFrequentElections
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: The managers held 4 elections in 15 minutes.
              runbook_url: docs/reference/alerts.md#swarmfrequentelections
      - {alertname: SwarmFrequentElections, eval_time: 16m, exp_alerts: []}

  - name: The alert about a node keeps firing during an election
    interval: 5s
    input_series:
      - series: swarm_node_up{instance="n1", node="n4", node_id="x"}
        values: 1x11 0x23 stale
      - series: swarm_node_up{instance="n2", node="n4", node_id="x"}
        values: _x38 0x21 1x24
    alert_rule_test:
      - {alertname: SwarmNodeDown, eval_time: 1m55s, exp_alerts: []}
      - alertname: SwarmNodeDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, node: n4, node_id: x}
            exp_annotations:
              summary: The node n4 is down.
              runbook_url: docs/reference/alerts.md#swarmnodedown
      - alertname: SwarmNodeDown
        eval_time: 3m5s
        exp_alerts:
          - exp_labels: {severity: warning, node: n4, node_id: x}
            exp_annotations:
              summary: The node n4 is down.
              runbook_url: docs/reference/alerts.md#swarmnodedown
      - alertname: SwarmNodeDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, node: n4, node_id: x}
            exp_annotations:
              summary: The node n4 is down.
              runbook_url: docs/reference/alerts.md#swarmnodedown
      - {alertname: SwarmNodeDown, eval_time: 5m35s, exp_alerts: []}

  - name: A node has a full disk for two minutes, and a wrong clock for longer
    interval: 5s
    input_series:
      - series: swarm_node_condition{node="n4", node_id="x", condition="disk", effect="block"}
        values: 1x23 stale
      - series: swarm_node_condition{node="n4", node_id="x", condition="clock", effect="none"}
        values: 1x70
    alert_rule_test:
      - {alertname: SwarmNodeBlocked, eval_time: 55s, exp_alerts: []}
      - alertname: SwarmNodeBlocked
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, node: n4, node_id: x, condition: disk}
            exp_annotations:
              summary: No task can start on n4 because of its disk.
              runbook_url: docs/reference/alerts.md#swarmnodeblocked
      - {alertname: SwarmNodeBlocked, eval_time: 3m, exp_alerts: []}
      - {alertname: SwarmNodeUnwell, eval_time: 4m55s, exp_alerts: []}
      - alertname: SwarmNodeUnwell
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, node: n4, node_id: x, condition: clock}
            exp_annotations:
              summary: The node n4 has a problem with its clock.
              runbook_url: docs/reference/alerts.md#swarmnodeunwell

  - name: A certificate has less than 14 days left until it is renewed
    interval: 5s
    input_series:
      - series: swarm_certificate_expiry_seconds{instance="n1"}
        values: 1209660-5x23 7776000
    alert_rule_test:
      - {alertname: SwarmCertificateExpiring, eval_time: 1m, exp_alerts: []}
      - alertname: SwarmCertificateExpiring
        eval_time: 1m5s
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: The certificate of n1 expires in less than 14 days.
              runbook_url: docs/reference/alerts.md#swarmcertificateexpiring
      - {alertname: SwarmCertificateExpiring, eval_time: 2m, exp_alerts: []}

  - name: The disk of n1 is slow for six minutes, and n2 has a single slow write
    interval: 5s
    input_series:
      - series: swarm_raft_fsync_seconds_bucket{instance="n1", le="0.1"}
        values: 0x72 0+10x48
      - series: swarm_raft_fsync_seconds_bucket{instance="n1", le="0.25"}
        values: 0+10x72 720+10x48
      - series: swarm_raft_fsync_seconds_bucket{instance="n1", le="+Inf"}
        values: 0+10x72 720+10x48
      - series: swarm_raft_fsync_seconds_bucket{instance="n2", le="0.1"}
        values: 0x121
      - series: swarm_raft_fsync_seconds_bucket{instance="n2", le="0.25"}
        values: 0 1x120
      - series: swarm_raft_fsync_seconds_bucket{instance="n2", le="+Inf"}
        values: 0 1x120
    alert_rule_test:
      - {alertname: SwarmSlowDisk, eval_time: 5m, exp_alerts: []}
      - alertname: SwarmSlowDisk
        eval_time: 5m5s
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: Writes to the disk of the manager n1 take over 100 ms.
              runbook_url: docs/reference/alerts.md#swarmslowdisk
      - {alertname: SwarmSlowDisk, eval_time: 8m10s, exp_alerts: []}

  - name: A disk is 89 % full, then 95 %, then half empty
    interval: 5s
    input_series:
      - series: swarm_state_folder_size_bytes{instance="n1"}
        values: 100x60
      - series: swarm_state_folder_available_bytes{instance="n1"}
        values: 11x23 5x23 50
    alert_rule_test:
      - {alertname: SwarmDiskAlmostFull, eval_time: 2m55s, exp_alerts: []}
      - alertname: SwarmDiskAlmostFull
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: The disk of n1 is 95% full.
              runbook_url: docs/reference/alerts.md#swarmdiskalmostfull
      - {alertname: SwarmDiskAlmostFull, eval_time: 4m, exp_alerts: []}

  - name: A task waits for a node for six minutes
    interval: 5s
    input_series:
      - series: swarm_service_replicas_desired{instance="n1", service="web"}
        values: 3x90
      - series: swarm_service_replicas_running{instance="n1", service="web"}
        values: 2x71 3x18
      - series: swarm_service_tasks_waiting{instance="n1", service="web"}
        values: 1x71 0x18
    alert_rule_test:
      - {alertname: SwarmServiceLacksTasks, eval_time: 4m55s, exp_alerts: []}
      - alertname: SwarmServiceLacksTasks
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, service: web}
            exp_annotations:
              summary: The service web lacks 1 of its tasks.
              runbook_url: docs/reference/alerts.md#swarmservicelackstasks
      - {alertname: SwarmServiceLacksTasks, eval_time: 6m35s, exp_alerts: []}
      - {alertname: SwarmTaskHasNoNode, eval_time: 4m55s, exp_alerts: []}
      - alertname: SwarmTaskHasNoNode
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, service: web}
            exp_annotations:
              summary: No node can take 1 of the tasks of web.
              runbook_url: docs/reference/alerts.md#swarmtaskhasnonode
      - {alertname: SwarmTaskHasNoNode, eval_time: 6m35s, exp_alerts: []}

  - name: An update pauses and is rolled back
    interval: 5s
    input_series:
      - series: swarm_service_update_state{instance="n1", service="web", state="updating"}
        values: 1x11 stale
      - series: swarm_service_update_state{instance="n1", service="web", state="paused"}
        values: _x12 1x11 stale
      - series: swarm_service_update_state{instance="n1", service="web", state="rollback_completed"}
        values: _x24 1x11
    alert_rule_test:
      - {alertname: SwarmUpdatePaused, eval_time: 55s, exp_alerts: []}
      - alertname: SwarmUpdatePaused
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, service: web}
            exp_annotations:
              summary: The update or rollback of web is paused.
              runbook_url: docs/reference/alerts.md#swarmupdatepaused
      - {alertname: SwarmUpdatePaused, eval_time: 2m35s, exp_alerts: []}

  - name: A backup fails, and the next one succeeds
    interval: 5s
    input_series:
      - series: swarm_service_backup_failed{instance="n1", service="db"}
        values: 0x11 1x11 0x23
    alert_rule_test:
      - {alertname: SwarmBackupFailed, eval_time: 55s, exp_alerts: []}
      - alertname: SwarmBackupFailed
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, service: db}
            exp_annotations:
              summary: The latest backup of db has failed.
              runbook_url: docs/reference/alerts.md#swarmbackupfailed
      - {alertname: SwarmBackupFailed, eval_time: 2m35s, exp_alerts: []}

  - name: Copies stop for three minutes
    interval: 5s
    input_series:
      - series: swarm_standby_copy_age_seconds{instance="n2", owner="shop", dataset_id="d"}
        values: 5+5x35 5x11
    alert_rule_test:
      - {alertname: SwarmStandbyCopyOld, eval_time: 1m55s, exp_alerts: []}
      - alertname: SwarmStandbyCopyOld
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, owner: shop}
            exp_annotations:
              summary: The standby's copy of shop is 2m 5s old.
              runbook_url: docs/reference/alerts.md#swarmstandbycopyold
      - {alertname: SwarmStandbyCopyOld, eval_time: 3m, exp_alerts: []}

  - name: A standby dies, and returns after six minutes
    interval: 5s
    input_series:
      - series: swarm_failover_blocked{instance="n1", owner="shop", dataset_id="d"}
        values: 0x11 1x71 0x11
    alert_rule_test:
      - {alertname: SwarmFailoverBlocked, eval_time: 5m55s, exp_alerts: []}
      - alertname: SwarmFailoverBlocked
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, owner: shop}
            exp_annotations:
              summary: The data of shop can't fail over.
              runbook_url: docs/reference/alerts.md#swarmfailoverblocked
      - {alertname: SwarmFailoverBlocked, eval_time: 7m35s, exp_alerts: []}

  - name: Failures under two leaders are added up
    interval: 5s
    input_series:
      - series: swarm_service_task_failures_total{instance="n1", service="web"}
        values: 0x11 3x11 stale
      - series: swarm_service_task_failures_total{instance="n2", service="web"}
        values: _x24 0x11 1x11 2x120
    alert_rule_test:
      - {alertname: SwarmTasksFailing, eval_time: 3m55s, exp_alerts: []}
      - alertname: SwarmTasksFailing
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, service: web}
            exp_annotations:
              summary: Tasks of web failed 5 times in 10 minutes.
              runbook_url: docs/reference/alerts.md#swarmtasksfailing
      - {alertname: SwarmTasksFailing, eval_time: 11m30s, exp_alerts: []}

  - name: A task comes close to its memory limit, and another has no limit
    interval: 5s
    input_series:
      - series: container_memory_working_set_bytes{instance="n1", name="web.1"}
        values: 89x23 95x23 50
      - series: container_spec_memory_limit_bytes{instance="n1", name="web.1"}
        values: 100x48
      - series: container_memory_working_set_bytes{instance="n1", name="db.1"}
        values: 500x48
      - series: container_spec_memory_limit_bytes{instance="n1", name="db.1"}
        values: 0x48
    alert_rule_test:
      - {alertname: SwarmTaskNearMemoryLimit, eval_time: 2m55s, exp_alerts: []}
      - alertname: SwarmTaskNearMemoryLimit
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, name: web.1}
            exp_annotations:
              summary: web.1 uses 95% of its memory limit.
              runbook_url: docs/reference/alerts.md#swarmtasknearmemorylimit
      - {alertname: SwarmTaskNearMemoryLimit, eval_time: 4m, exp_alerts: []}
