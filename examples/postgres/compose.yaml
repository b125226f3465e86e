# PostgreSQL on three machines, which loses no commit if one of them fails. See README.md.
name: postgres

x-members: &members
  replicas: 3
  placement:
    max_replicas_per_node: 1
  # This policy also replaces a member that stays unhealthy.
  restart_policy:
    condition: any
  # The delay lets Patroni choose a synchronous standby before the next member stops.
  update_config: &one-at-a-time
    parallelism: 1
    delay: 15s
  rollback_config: *one-at-a-time
  labels:
    # The drill can't know that the other two members have the same data.
    swarm.drill: accept

services:
  # HAProxy leads each connection to the primary.
  db:
    build: image
    command: haproxy -f /etc/postgres/haproxy.cfg
    init: true
    networks: [clients, members]
    restart: always
    deploy:
      mode: global

  # Patroni runs PostgreSQL, and promotes the synchronous standby if the primary is lost.
  member:
    build: image
    command: sh /etc/postgres/start-patroni.sh
    hostname: "member-{{.Task.Slot}}"
    networks: [members]
    secrets: [postgres_admin_password, postgres_app_password]
    volumes: ["data:/data"]
    shm_size: 256m
    stop_grace_period: 2m
    healthcheck:
      test: >-
        psql -Atc "SELECT NOT pg_is_in_recovery()
        OR 'streaming' IN (SELECT status FROM pg_stat_wal_receiver)" | grep -qx t
      # An unhealthy task is stopped, which must not interrupt a failover or a long copy.
      interval: 30s
      retries: 20
      start_period: 24h
      start_interval: 2s
    deploy: *members

  # etcd records which member is the primary, and which standby has all its commits.
  etcd:
    build: image
    command: sh /etc/postgres/start-etcd.sh
    init: true
    hostname: "etcd-{{.Task.Slot}}"
    networks: [members]
    volumes: ["data:/data"]
    healthcheck:
      test: etcdctl endpoint health
      interval: 30s
      retries: 20
      start_period: 10m
      start_interval: 2s
    deploy: *members

networks:
  clients: &private
    internal: true
  # etcd and Patroni's API ask for no password, so keep applications off this network.
  members: *private

secrets:
  postgres_admin_password: {external: true}
  postgres_app_password: {external: true}

volumes:
  # Each task has its own volume, such as postgres_member-1 or postgres_etcd-3.
  data: {name: "{{.Service.Name}}-{{.Task.Slot}}"}
