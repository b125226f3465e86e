# Serves your services under your own domains, on ports 80 and 443 of every node.
# docs/how-to/domain-and-https.md shows the labels that a service needs.
#
#   swarmctl stack deploy -c deploy/traefik.yml traefik
version: "3.8"

services:
  traefik:
    image: traefik:v3.7
    command:
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.network=traefik-public
      - --providers.swarm.refreshSeconds=5s
      - --entryPoints.http.address=:80
      - --entryPoints.http.http.redirections.entryPoint.to=https
      - --entryPoints.https.address=:443
      - --entryPoints.https.asDefault=true
      - --entryPoints.https.http.tls=true
      # If a task or its node has just died, the request goes to another task. Traefik never repeats
      # a request that it has already sent.
      - --entryPoints.https.http.middlewares=traefik-retry@swarm
      - --serversTransport.forwardingTimeouts.dialTimeout=2s
      # A service's virtual address chooses a task for each connection. If Traefik reused its
      # connections, new tasks would get no requests, and stopping tasks would still get some.
      - --serversTransport.maxIdleConnsPerHost=-1
      # This port isn't published. It serves /ping and /metrics.
      - --entryPoints.traefik.address=:8080
      - --ping.manualRouting=true
      - --metrics.prometheus=true
      - --accessLog=true
    sysctls:
      # Without this setting, Traefik runs out of ports at about 500 requests a second.
      net.ipv4.tcp_tw_reuse: 1
    ports: ["80:80", "443:443"]
    networks: [public]
    volumes:
      # This socket can't change the cluster, and it hides passwords.
      - /var/run/swarm/docker-read.sock:/var/run/docker.sock
    healthcheck:
      # The route to /ping comes from the labels below. So a new Traefik gets requests only after it
      # has read the labels of all services.
      test: wget -q -O /dev/null http://127.0.0.1:8080/ping
      interval: 5s
      start_period: 1m
    deploy:
      mode: global
      placement:
        constraints: [node.role == manager]
      update_config: {order: start-first, failure_action: rollback}
      labels:
        - traefik.enable=true
        - traefik.swarm.lbswarm=true
        - traefik.http.middlewares.traefik-retry.retry.attempts=5
        - traefik.http.routers.traefik-ping.rule=Path(`/ping`)
        - traefik.http.routers.traefik-ping.entryPoints=traefik
        - traefik.http.routers.traefik-ping.service=ping@internal
        # Traefik ignores the labels of a service that names no port.
        - traefik.http.services.traefik.loadbalancer.server.port=8080

networks:
  public:
    name: traefik-public
    attachable: true
