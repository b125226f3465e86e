# Run three managers on one Docker host for experiments. Kill a container to simulate a lost node.
#
#   docker compose -f deploy/docker-compose.yml up --detach
#   docker compose -f deploy/docker-compose.yml exec manager-1 swarmctl node ls
#
# Published ports are open in each container. Port 8080 of manager-1 is also open on the host.
name: swarm

x-manager: &manager
  image: swarm
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  privileged: true
  restart: unless-stopped
  stop_grace_period: 30s

services:
  manager-1:
    <<: *manager
    hostname: manager-1
    environment: {SWARM_INIT: "1"}
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["state-1:/var/lib/swarm", "token:/run/swarm-token"]
  manager-2:
    <<: *manager
    hostname: manager-2
    environment: {SWARM_JOIN: manager-1}
    volumes: ["state-2:/var/lib/swarm", "token:/run/swarm-token:ro"]
  manager-3:
    <<: *manager
    hostname: manager-3
    environment: {SWARM_JOIN: manager-1}
    volumes: ["state-3:/var/lib/swarm", "token:/run/swarm-token:ro"]

volumes:
  state-1:
  state-2:
  state-3:
  # The managers share the join token through a tmpfs, so this volume never touches the disk.
  token:
    driver_opts: {type: tmpfs, device: tmpfs, o: "size=64k,mode=0700"}
