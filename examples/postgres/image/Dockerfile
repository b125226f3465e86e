# Don't use Debian 12. After a partition, its Patroni 3.0.2 can make the old primary lead again.
FROM debian:13-slim
# The fixed ID keeps the volumes readable for later builds.
RUN useradd --uid 999 --user-group --home-dir /data postgres \
    && mkdir /data && chown postgres /data \
    && apt-get update \
    && apt-get install -y --no-install-recommends \
        postgresql-17 patroni python3-etcd etcd-server etcd-client haproxy \
    && rm -rf /var/lib/apt/lists
ENV PATH=/usr/lib/postgresql/17/bin:/usr/sbin:/usr/bin \
    LANG=C.UTF-8 PGHOST=/tmp PATRONICTL_CONFIG_FILE=/etc/postgres/patroni.yaml
COPY --chown=postgres . /etc/postgres
USER postgres
