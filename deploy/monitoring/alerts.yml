# Each runbook_url names the part of swarm's documentation that tells you what to do.
#
# Only the leader publishes metrics about services and nodes. The rules drop its `instance` label
# and keep firing for 30 s, so that an election doesn't resolve an alert and raise it again.

groups:
  - name: managers
    rules:
      - alert: SwarmNoLeader
        expr: absent(swarm_raft_has_leader == 1)
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: No manager reports a leader. Containers keep running, but nothing can change.
          runbook_url: docs/reference/alerts.md#swarmnoleader

      - alert: SwarmCannotLoseManager
        # A cluster with a single manager has chosen this risk, so it gets no alert.
        expr: |
          count(
            sum by (instance) (swarm_raft_peer_reachable)
            <= floor((count by (instance) (swarm_raft_peer_reachable) > 1) / 2) + 1
          )
        for: 1m
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: If one more manager fails, the cluster has no leader.
          runbook_url: docs/reference/alerts.md#swarmcannotlosemanager

      - alert: SwarmFrequentElections
        # All managers share the term. Unlike a counter, it also survives their restarts.
        expr: max(swarm_raft_term) - min_over_time(max(swarm_raft_term)[15m:5s]) > 3
        labels: {severity: warning}
        annotations:
          summary: The managers held {{ $value }} elections in 15 minutes.
          runbook_url: docs/reference/alerts.md#swarmfrequentelections

  - name: nodes
    rules:
      - alert: SwarmNodeDown
        expr: max by (node, node_id) (swarm_node_up) == 0
        for: 1m
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.node }} is down.
          runbook_url: docs/reference/alerts.md#swarmnodedown

      - alert: SwarmNodeBlocked
        expr: max by (node, node_id, condition) (swarm_node_condition{effect="block"})
        for: 1m
        keep_firing_for: 30s
        labels: {severity: critical}
        annotations:
          summary: No task can start on {{ $labels.node }} because of its {{ $labels.condition }}.
          runbook_url: docs/reference/alerts.md#swarmnodeblocked

      - alert: SwarmNodeUnwell
        expr: max by (node, node_id, condition) (swarm_node_condition{effect!="block"})
        for: 5m
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.node }} has a problem with its {{ $labels.condition }}.
          runbook_url: docs/reference/alerts.md#swarmnodeunwell

      - alert: SwarmCertificateExpiring
        expr: max by (instance) (swarm_certificate_expiry_seconds) < 14 * 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in less than 14 days.
          runbook_url: docs/reference/alerts.md#swarmcertificateexpiring

  - name: disks
    rules:
      - alert: SwarmSlowDisk
        # The window is shorter than `for`, so a single slow write raises no alert.
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(swarm_raft_fsync_seconds_bucket[2m])))
          > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Writes to the disk of the manager {{ $labels.instance }} take over 100 ms.
          runbook_url: docs/reference/alerts.md#swarmslowdisk

      - alert: SwarmDiskAlmostFull
        expr: |
          max by (instance) (1 - swarm_state_folder_available_bytes / swarm_state_folder_size_bytes)
          > 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full.
          runbook_url: docs/reference/alerts.md#swarmdiskalmostfull

  - name: services
    rules:
      - alert: SwarmServiceLacksTasks
        expr: |
          max by (service, stack) (swarm_service_replicas_desired - swarm_service_replicas_running)
          > 0
        for: 5m
        keep_firing_for: 30s
        labels: {severity: critical}
        annotations:
          summary: The service {{ $labels.service }} lacks {{ $value }} of its tasks.
          runbook_url: docs/reference/alerts.md#swarmservicelackstasks

      - alert: SwarmUpdatePaused
        expr: max by (service, stack) (swarm_service_update_state{state=~"paused|rollback_paused"})
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: The update or rollback of {{ $labels.service }} is paused.
          runbook_url: docs/reference/alerts.md#swarmupdatepaused

      - alert: SwarmBackupFailed
        expr: max by (service, stack) (swarm_service_backup_failed) > 0
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: The latest backup of {{ $labels.service }} has failed.
          runbook_url: docs/reference/alerts.md#swarmbackupfailed

  - name: standbys
    rules:
      - alert: SwarmStandbyCopyOld
        expr: max by (owner) (swarm_standby_copy_age_seconds) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The standby's copy of {{ $labels.owner }} is {{ $value | humanizeDuration }} old.
          runbook_url: docs/reference/alerts.md#swarmstandbycopyold

      - alert: SwarmFailoverBlocked
        # A standby that is missing or down publishes no age, so the leader must tell.
        expr: max by (owner) (swarm_failover_blocked) > 0
        for: 5m
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: The data of {{ $labels.owner }} can't fail over.
          runbook_url: docs/reference/alerts.md#swarmfailoverblocked

  - name: tasks
    rules:
      - alert: SwarmTaskHasNoNode
        expr: max by (service, stack) (swarm_service_tasks_waiting) > 0
        for: 5m
        keep_firing_for: 30s
        labels: {severity: warning}
        annotations:
          summary: No node can take {{ $value }} of the tasks of {{ $labels.service }}.
          runbook_url: docs/reference/alerts.md#swarmtaskhasnonode

      - alert: SwarmTasksFailing
        # Each leader counts from zero, so the rule adds up the increases of all leaders.
        expr: round(sum by (service, stack) (increase(swarm_service_task_failures_total[10m]))) >= 5
        labels: {severity: warning}
        annotations:
          summary: Tasks of {{ $labels.service }} failed {{ $value }} times in 10 minutes.
          runbook_url: docs/reference/alerts.md#swarmtasksfailing

      - alert: SwarmTaskNearMemoryLimit
        expr: |
          max by (name, instance) (
            container_memory_working_set_bytes / (container_spec_memory_limit_bytes > 0)
          ) > 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} uses {{ $value | humanizePercentage }} of its memory limit."
          runbook_url: docs/reference/alerts.md#swarmtasknearmemorylimit
