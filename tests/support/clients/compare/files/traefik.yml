# A stack in the shape of the proxy on dockerswarm.rocks.
version: "3.3"
services:
  traefik:
    image: nginx
    ports: ["80:80", "8443:443"]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro", "certificates:/certificates"]
    networks: [traefik-public]
    deploy:
      placement:
        constraints: [node.labels.traefik-public.traefik-public-certificates == true]
      labels: ["traefik.http.routers.dashboard.rule=Host(`${DOMAIN?not set}`)"]
volumes: { certificates: {} }
networks: { traefik-public: { external: true } }
