FROM debian:12-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl syslog-ng-core syslog-ng-mod-http \
    && rm -rf /var/lib/apt/lists
