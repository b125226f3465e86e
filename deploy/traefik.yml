# Serves your services under your own domains, on ports 80 and 443 of every node.
# `swarmctl addon enable https` deploys this file. docs/how-to/domain-and-https.md explains its variables.
#
# To deploy a changed copy, create the secret if it is missing. By deploying, you accept the terms of
# the certificate authority.
#
#   openssl rand -hex 32 | swarmctl secret create certificates-key -
#   swarmctl stack deploy -c deploy/traefik.yml traefik
version: "3.8"

services:
  traefik:
    image: traefik:v3.7
    # Traefik's settings contain a token. They are written to a file, because `ps` would show flags.
    entrypoint: [sh, -ec]
    command:
      - |
        token=$$( (echo token; cat /run/secrets/certificates-key) | sha256sum)
        trusted=$${TRUSTED_PROXIES:+\"$$(echo "$$TRUSTED_PROXIES" | sed 's/ *, */", "/g')\"}
        mkdir -p /run/traefik/plugins-local/src/uploads
        cd /run/traefik/plugins-local/src/uploads
        echo '{displayName: uploads, summary: uploads, type: middleware, import: uploads, testData: {}}' >.traefik.yml
        cat >uploads.go <<'END'
        // Traefik's readTimeout drops a visitor who sends no headers, but it also ends every upload.
        // This plugin starts the timeout again whenever Traefik reads more of a body.
        package uploads

        import ("context"; "io"; "net/http"; "reflect"; "sync"; "time")

        type Config struct{}

        func CreateConfig() *Config { return &Config{} }

        func New(_ context.Context, next http.Handler, _ *Config, _ string) (http.Handler, error) {
          return http.HandlerFunc(func(writer http.ResponseWriter, request *http.Request) {
            if request.ContentLength != 0 {
              body := &patientBody{body: request.Body, control: http.NewResponseController(unwrap(writer))}
              defer body.finish()
              request.Body = body
            }
            next.ServeHTTP(writer, request)
          }), nil
        }

        // Traefik hides Go's writer in private fields of its wrappers.
        func unwrap(writer http.ResponseWriter) http.ResponseWriter {
          wrapper := reflect.Indirect(reflect.ValueOf(writer))
          for _, name := range []string{"rw", "ResponseWriter"} {
            if field := wrapper.FieldByName(name); field.CanAddr() {
              inner := reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem()
              return unwrap(inner.Interface().(http.ResponseWriter))
            }
          }
          return writer
        }

        type patientBody struct {
          body    io.ReadCloser
          err     error
          lock    sync.Mutex
          control *http.ResponseController
        }

        func (b *patientBody) Read(buffer []byte) (int, error) {
          // Go closes a finished body when the answer begins. Another read would cut that answer.
          if b.err != nil {
            return 0, b.err
          }
          b.lock.Lock()
          if b.control != nil {
            b.control.SetReadDeadline(time.Now().Add(time.Minute))
          }
          b.lock.Unlock()
          count, err := b.body.Read(buffer)
          if err != nil {
            b.err = err
            b.finish()
          }
          return count, err
        }

        func (b *patientBody) Close() error { return b.body.Close() }

        // A later deadline would end a long answer, or crash Traefik if the request is over.
        func (b *patientBody) finish() {
          b.lock.Lock()
          b.control = nil
          b.lock.Unlock()
        }
        END
        cd /run/traefik
        cat >traefik.yml <<END
        experimental:
          localPlugins: {uploads: {moduleName: uploads}}
          abortOnPluginFailure: true
        providers:
          swarm:
            exposedByDefault: false
            network: traefik-public
            refreshSeconds: 5s
          http:
            # The name includes its network, so no service on traefik-public can get the token.
            endpoint: http://traefik-certificates.traefik-certificates:8095/traefik
            pollInterval: 3s
            headers:
              Authorization: Bearer $${token%% *}
        entryPoints:
          http:
            address: ":80"
            # The nodes name IPv6 visitors from this subnet (swarm.ports.proxy-protocol, below).
            proxyProtocol: &balancers {trustedIPs: [198.19.0.0/17, $$trusted]}
            forwardedHeaders: &cdns {trustedIPs: [$$trusted]}
            http:
              redirections:
                # Only the route for the authority's challenges has a higher priority.
                entryPoint: {to: https, priority: 1000000}
          https:
            address: ":443"
            proxyProtocol: *balancers
            forwardedHeaders: *cdns
            asDefault: true
            # A distant visitor seems idle between its handshake and its request. Without this
            # delay, a Traefik that is being replaced would drop that request.
            transport: {lifeCycle: {requestAcceptGraceTimeout: 3s}}
            http:
              tls: {}
              # If a task or its node has just died, the request goes to another task. The
              # retry never repeats a request that it has already sent.
              middlewares: [traefik-uploads@swarm, traefik-retry@swarm]
          # This port isn't published. It serves /ping and /metrics.
          traefik:
            address: ":8080"
        serversTransport:
          forwardingTimeouts: {dialTimeout: 2s}
          # A service's virtual address chooses a task for each connection. If Traefik reused its
          # connections, new tasks would get no requests, and stopping tasks would still get some.
          maxIdleConnsPerHost: -1
        ping: {manualRouting: true}
        metrics: {prometheus: {}}
        accessLog: {}
        END
        exec traefik --configFile=/run/traefik/traefik.yml
    environment:
      TRUSTED_PROXIES: ${TRUSTED_PROXIES:-}
    secrets: [certificates-key]
    sysctls:
      # Without this setting, Traefik runs out of ports at about 500 requests a second.
      net.ipv4.tcp_tw_reuse: 1
    ports: ["80:80", "443:443"]
    networks: [public, certificates]
    volumes:
      # This socket can't change the cluster, and it hides passwords.
      - /var/run/swarm/docker-read.sock:/var/run/docker.sock
      - {type: tmpfs, target: /run/traefik}
    # Traefik can't become healthy without that service, whose image is slow to unpack on a small node.
    depends_on: [certificates]
    healthcheck:
      # The route to /ping comes from the labels below, and its middleware comes with the certificates.
      # So a new Traefik gets requests only after it has all routes and all certificates.
      test: wget -q -O /dev/null http://127.0.0.1:8080/ping
      interval: 5s
      start_period: 1m
    deploy:
      mode: global
      placement:
        constraints: [node.role == manager]
      # This policy also replaces a Traefik that no longer answers.
      restart_policy: {condition: any}
      update_config: {order: start-first, failure_action: rollback}
      labels:
        # A visitor of one node then depends on no other node's Traefik.
        - swarm.ports.prefer-same-node=true
        # Without this label, Traefik would let an IPv6 visitor choose its own address.
        - swarm.ports.proxy-protocol=true
        - traefik.enable=true
        - traefik.swarm.lbswarm=true
        - traefik.http.middlewares.traefik-uploads.plugin.uploads=true
        - traefik.http.middlewares.traefik-retry.retry.attempts=5
        # docker-read.sock applies this middleware to each GET and HEAD. It repeats a request only
        # once, because the request itself may have crashed the task.
        - traefik.http.middlewares.traefik-retry-get.retry.status=502
        - traefik.http.middlewares.traefik-retry-get.retry.attempts=2
        - traefik.http.middlewares.traefik-retry-get.retry.disableRetryOnNetworkError=true
        # Stack files from dockerswarm.rocks expect a middleware with this name.
        - traefik.http.middlewares.https-redirect.redirectScheme.scheme=https
        - traefik.http.routers.traefik-ping.rule=Path(`/ping`)
        - traefik.http.routers.traefik-ping.entryPoints=traefik
        - traefik.http.routers.traefik-ping.service=ping@internal
        - traefik.http.routers.traefik-ping.middlewares=certificates-loaded@http
        # The cluster's own visits must tell a domain without a route from an application's 404.
        - traefik.http.routers.traefik-no-route.rule=Header(`User-Agent`, `swarm-site-check`)
        - traefik.http.routers.traefik-no-route.priority=1
        - traefik.http.routers.traefik-no-route.service=noop@internal
        - traefik.http.routers.traefik-no-route.middlewares=traefik-no-route
        - traefik.http.middlewares.traefik-no-route.headers.customResponseHeaders.Swarm-No-Route=true
        # Traefik ignores the labels of a service that names no port.
        - traefik.http.services.traefik.loadbalancer.server.port=8080

  # This service orders and renews the certificates, and stores them in the cluster.
  certificates:
    image: swarm-certificates
    build: {context: .., dockerfile: deploy/certificates/Dockerfile}
    hostname: "{{.Node.Hostname}}"
    environment:
      ACME_DIRECTORY: ${ACME_DIRECTORY:-https://acme-v02.api.letsencrypt.org/directory}
      ACME_ROOT: ${ACME_ROOT:-}
      DOMAIN_EMAIL: ${DOMAIN_EMAIL:-}
      DNS_PROVIDER: ${DNS_PROVIDER:-}
      DNS_RESOLVERS: ${DNS_RESOLVERS:-}
      DOCKER_HOST: unix:///var/run/docker.sock
    # `addon enable` adds secrets with these targets, and so can you:
    #   DNS_CREDENTIALS                the provider's options, as in {"auth_token": "..."}
    #   CERTIFICATE, CERTIFICATE_NAME  a chain and its key, in PEM format
    secrets: [certificates-key]
    networks:
      certificates:
        aliases: [traefik-certificates]
    volumes:
      # This socket can change only the configs that hold certificates.
      - /var/run/swarm/docker-certificates.sock:/var/run/docker.sock
    user: "65534:65534"
    read_only: true
    cap_drop: [ALL]
    restart: always
    deploy:
      replicas: 2
      placement:
        constraints: [node.role == manager]
      resources:
        limits: {memory: 256M}
      labels:
        - traefik.enable=true
        - traefik.swarm.lbswarm=true
        - traefik.swarm.network=traefik-certificates
        - traefik.http.routers.traefik-challenges.rule=PathPrefix(`/.well-known/acme-challenge/`)
        - traefik.http.routers.traefik-challenges.entryPoints=http
        - traefik.http.routers.traefik-challenges.priority=1000001
        - traefik.http.routers.traefik-challenges.middlewares=traefik-retry
        - traefik.http.services.traefik-challenges.loadbalancer.server.port=8095

secrets:
  certificates-key:
    external: true

networks:
  # Private keys travel on this network, so applications don't join it.
  certificates:
    name: traefik-certificates
    driver_opts: {encrypted: "true"}
  public:
    name: traefik-public
    attachable: true
