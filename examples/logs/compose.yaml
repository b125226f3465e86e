# Sends every line of the cluster to a store that takes JSON lines over HTTP.
# See docs/how-to/debug-a-service.md.
services:
  collector:
    build: .
    environment:
      LOG_URL: ${LOG_URL:?Set LOG_URL to the address at which your store takes JSON lines}
      LOG_USER: ${LOG_USER:-}
      LOG_PASSWORD: ${LOG_PASSWORD:-}
      # After each start, the collector sends the lines of this period again.
      LOG_SINCE: ${LOG_SINCE:-10m}
    volumes:
      # This socket reads logs, and changes nothing.
      - /var/run/swarm/docker-logs.sock:/var/run/docker.sock
    configs: [{source: settings, target: /etc/syslog-ng/syslog-ng.conf}]
    command: /usr/sbin/syslog-ng --foreground --stderr --no-caps -R /tmp/state -p /tmp/pid -c /tmp/control
    user: "65534"
    restart: always
configs:
  settings: {file: syslog-ng.conf}
