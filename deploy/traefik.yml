# Serves your services under your own domains, on ports 80 and 443 of every node.
# `swarmctl addon enable https` deploys this file. docs/how-to/domain-and-https.md explains its variables.
# To deploy a changed copy, and thereby accept the terms of the certificate authority, run:
#
#   openssl rand -hex 32 | swarmctl secret create certificates-key -
#   swarmctl stack deploy -c deploy/traefik.yml traefik
services:
  traefik:
    image: traefik:${TRAEFIK_VERSION:-v3.7}
    # Traefik's settings contain a token. They are written to a file, because `ps` would show flags.
    entrypoint: [sh, -ec]
    command:
      - |
        token=$$( (echo token; cat /run/secrets/certificates-key) | sha256sum)
        trusted=$${TRUSTED_PROXIES:+\"$$(echo "$$TRUSTED_PROXIES" | sed 's/ *, */", "/g')\"}
        cat >/run/traefik/traefik.yml <<END
        providers:
          # The service below sends the domains' routes and all certificates.
          http:
            endpoint: http://traefik-certificates.traefik-certificates:8095/traefik
            pollInterval: 1s
            headers: {Authorization: Bearer $${token%% *}}
          # This provider reads hand-written labels.
          swarm:
            exposedByDefault: false
            network: traefik-public
            refreshSeconds: 5s
            # This matches nothing. Traefik's own default would serve a service without its password.
            defaultRule: Path("/") && !Path("/")
          providersThrottleDuration: 200ms
        entryPoints:
          http:
            address: ":80"
            # The nodes name IPv6 visitors from this subnet (swarm.ports.proxy-protocol, below).
            proxyProtocol: &balancers {trustedIPs: [198.19.0.0/17, $$trusted]}
            forwardedHeaders: &cdns {trustedIPs: [$$trusted]}
            transport: &timeouts
              respondingTimeouts: {readTimeout: ${READ_TIMEOUT:-1h}}
              # Without this delay, a Traefik that stops would drop a distant visitor after its handshake.
              lifeCycle: {requestAcceptGraceTimeout: 3s}
            # If a task has just died, a request that wasn't sent yet goes to another task.
            http: {middlewares: [traefik-retry@swarm]}
          https:
            address: ":443"
            asDefault: true
            proxyProtocol: *balancers
            forwardedHeaders: *cdns
            transport: *timeouts
            http: {middlewares: [traefik-retry@swarm], tls: {}}
          traefik: {address: ":8080"} # This port isn't published. It serves /ping and /metrics.
        # This is for hand-written routers. A kept connection would stay with a task that stops.
        serversTransport: {maxIdleConnsPerHost: -1, forwardingTimeouts: {dialTimeout: 2s}}
        ping: {manualRouting: true}
        metrics: {prometheus: {}}
        accessLog: {}
        END
        GOMEMLIMIT=$$((${MEMORY_MB:-512} * 3 / 4))MiB exec traefik --configFile=/run/traefik/traefik.yml
    environment:
      TRUSTED_PROXIES: ${TRUSTED_PROXIES:-}
    secrets: [certificates-key]
    sysctls: {net.ipv4.tcp_tw_reuse: 1} # Otherwise Traefik runs out of ports at 500 requests a second.
    ports: ["80:80", "443:443"]
    networks: [domains, public, certificates]
    volumes:
      - /var/run/swarm/docker-read.sock:/var/run/docker.sock # This socket hides passwords, and changes nothing.
      - {type: tmpfs, target: /run/traefik}
    depends_on: [certificates]
    # The route to /ping needs both providers, so a new Traefik gets visitors only when it has all routes.
    healthcheck: {test: "wget -q -O /dev/null http://127.0.0.1:8080/ping", interval: 5s, start_period: 1m}
    deploy:
      mode: global
      placement: {constraints: [node.role == manager]}
      resources: {limits: {memory: "${MEMORY_MB:-512}M"}}
      restart_policy: {condition: any} # This also replaces a Traefik that no longer answers.
      update_config: {order: start-first, failure_action: rollback}
      labels:
        - swarm.ports.prefer-same-node=true
        - swarm.ports.proxy-protocol=true # Without it, an IPv6 visitor could choose its own address.
        - traefik.enable=true
        - traefik.swarm.lbswarm=true
        - traefik.http.middlewares.traefik-retry.retry.attempts=5
        - traefik.http.middlewares.https-redirect.redirectScheme.scheme=https # for files from dockerswarm.rocks
        - traefik.http.routers.traefik-ping.rule=Path(`/ping`)
        - traefik.http.routers.traefik-ping.entryPoints=traefik
        - traefik.http.routers.traefik-ping.service=ping@internal
        - traefik.http.routers.traefik-ping.middlewares=certificates-loaded@http
        - traefik.http.services.traefik.loadbalancer.server.port=8080 # Traefik ignores a service without a port.

  # This service renders the routes, holds requests for a site that restarts, orders the
  # certificates, and withdraws dead nodes from DNS.
  certificates:
    image: swarm-certificates
    build: {context: .., dockerfile: deploy/certificates/Dockerfile}
    hostname: "{{.Node.Hostname}}"
    environment:
      TRUSTED_PROXIES: ${TRUSTED_PROXIES:-}
      ACME_DIRECTORY: ${ACME_DIRECTORY:-https://acme-v02.api.letsencrypt.org/directory}
      ACME_ROOT: ${ACME_ROOT:-}
      DOMAIN_EMAIL: ${DOMAIN_EMAIL:-}
      DNS_PROVIDER: ${DNS_PROVIDER:-}
      DNS_RESOLVERS: ${DNS_RESOLVERS:-}
      DNS_FAILOVER: ${DNS_FAILOVER:-false}
      DOCKER_HOST: unix:///var/run/docker.sock
    # `addon enable` adds DNS_CREDENTIALS (JSON), CERTIFICATE (PEM) and OUTAGE_PAGE (HTML).
    secrets: [certificates-key]
    networks: {certificates: {aliases: [traefik-certificates]}, domains: {}}
    volumes: [/var/run/swarm/docker-certificates.sock:/var/run/docker.sock]
    user: "65534:65534"
    read_only: true
    cap_drop: [ALL]
    restart: always
    deploy:
      replicas: 2
      placement: {constraints: [node.role == manager]}
      resources: {limits: {memory: 256M}}

secrets:
  certificates-key: {external: true}

networks:
  domains: {name: swarm-proxy, internal: true} # Its members reach the port of each domain.
  public: {name: traefik-public, attachable: true} # Services with hand-written labels join it.
  certificates: {name: traefik-certificates} # Private keys travel on it.
