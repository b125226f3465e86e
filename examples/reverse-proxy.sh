#!/bin/sh
# A proxy in one stack reaches an application in another. Tutorials for Traefik use this layout.
# Here, netcat takes Traefik's place.
set -eu

swarmctl network create --driver overlay traefik-public

swarmctl stack deploy -c - shop <<'END'
services:
  web:
    image: swarm/demo
    networks: [traefik-public]
    deploy: {replicas: 2}
networks:
  traefik-public: {external: true}
END

swarmctl stack deploy -c - proxy <<'END'
services:
  proxy:
    image: swarm/demo
    init: true
    command: nc -ll -p 80 -e nc shop_web 8000
    ports: ["8080:80"]
    networks: [traefik-public]
networks:
  traefik-public: {external: true}
END

curl -fsS --retry 5 --retry-all-errors http://127.0.0.1:8080/

swarmctl stack rm proxy shop
swarmctl network rm traefik-public
