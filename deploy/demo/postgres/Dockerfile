# Debian's PostgreSQL with the settings of the official image that the shop uses. See ../make-images.
FROM debian:13-slim
RUN mkdir /etc/postgresql-common \
    && echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.conf \
    && apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-confold postgresql-17 \
    && rm -rf /usr/lib/*/libLLVM* /usr/lib/*/libz3* /usr/lib/postgresql/17/lib/llvmjit* /var/cache/apt \
    && install -d -o postgres -m 700 /var/lib/postgresql/data
ENV PATH=/usr/lib/postgresql/17/bin:/usr/bin PGDATA=/var/lib/postgresql/data
COPY start /
USER postgres
STOPSIGNAL SIGINT
CMD ["sh", "-e", "/start"]
