scope: postgres
etcd3:
  hosts: [etcd-1:2379, etcd-2:2379, etcd-3:2379]
restapi:
  listen: 0.0.0.0:8008

# This part is read only at the first start. Change `dcs` later with `patronictl edit-config`.
bootstrap:
  initdb: [data-checksums]
  post_bootstrap: psql -v ON_ERROR_STOP=1 -f /etc/postgres/create-app.sql
  dcs:
    # A commit waits for one standby, and only that standby can be promoted.
    synchronous_mode: true
    # Without this, a primary that has no standby would commit by itself.
    synchronous_mode_strict: true
    # These seconds outlast the pause for a backup, which ends after 5 s.
    ttl: 30
    retry_timeout: 10
    loop_wait: 5
    postgresql:
      use_pg_rewind: true
      parameters:
        # A member that has missed more than this needs a new copy.
        wal_keep_size: 1GB

postgresql:
  listen: 0.0.0.0:5432
  data_dir: /data/postgres
  pgpass: /tmp/pgpass
  use_unix_socket: true
  basebackup: {checkpoint: fast}
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
  pg_hba:
    - local all postgres peer
    - host all all all scram-sha-256
    - host replication replicator all scram-sha-256
  parameters:
    unix_socket_directories: /tmp
    password_encryption: scram-sha-256
    # These release the locks of sessions whose proxy has died.
    tcp_keepalives_idle: 10
    tcp_keepalives_interval: 5
    tcp_user_timeout: 30000
