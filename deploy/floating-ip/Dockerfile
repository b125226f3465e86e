# `addon enable` sets this argument to the tag's newest digest.
ARG BASE=docker.io/library/debian:trixie-slim

FROM ${BASE}
RUN apt-get update \
    && apt-get install -y --no-install-recommends curl iproute2 iputils-arping keepalived \
    && rm -rf /var/lib/apt/lists
COPY floating-ip /usr/local/bin/
ENTRYPOINT ["floating-ip"]
CMD ["hold"]
