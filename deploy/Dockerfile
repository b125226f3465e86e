# This image runs swarmd in a container. It includes runc, so tasks run as nested containers.
# It also includes dockerd, which swarmd starts only for builds.
#
#   docker build -f deploy/Dockerfile -t swarm .
#   docker compose -f deploy/docker-compose.yml up
#
# The container needs --privileged, because swarmd creates mounts, namespaces and cgroups. It also needs
# a volume at /var/lib/swarm, because overlayfs can't keep its writable layer on another overlayfs.
ARG BASE=docker.io/library/debian:trixie-slim

FROM ${BASE} AS build
RUN apt-get update -qq && apt-get install -y -qq --no-install-recommends python3 python3-venv
COPY . /src
RUN python3 /src/deploy/environment.py --venv /opt/swarm && /opt/swarm/bin/pip uninstall -qy pip

FROM ${BASE}
COPY deploy/packages /tmp/
RUN apt-get update -qq \
    && apt-get install -y -qq --no-install-recommends apparmor python3 tini \
    && sh /tmp/packages --no-python \
    && rm -rf /var/lib/apt/lists/* /tmp/packages \
    && ln -s /opt/swarm/bin/swarmd /opt/swarm/bin/swarmctl /usr/local/bin/
COPY --from=build /opt/swarm /opt/swarm
COPY deploy/container-entrypoint /usr/local/bin/
VOLUME /var/lib/swarm
EXPOSE 2377 2378 2382 2377/udp
HEALTHCHECK --interval=10s --timeout=60s --start-period=5m CMD ["swarmctl", "info", "--format", "{{.ID}}"]
# Tasks end with this container, so swarmd must stop them. SIGTERM would mean a restart of swarmd.
STOPSIGNAL SIGINT
# tini reaps orphaned processes. Task monitors become orphans when their agent exits.
ENTRYPOINT ["tini", "--", "container-entrypoint"]
