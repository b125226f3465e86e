# A stack in the shape of Portainer's, with its agent's mounts.
version: "3.2"
services:
  agent:
    image: alpine
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
      - /var/lib/docker/volumes:/var/lib/docker/volumes
    networks: [agents]
    deploy: { mode: global, placement: { constraints: [node.platform.os == linux] } }
  portainer:
    image: nginx
    ports: ["9443:9443", "9000:80"]
    volumes: ["data:/data"]
    networks: [agents]
    deploy: { placement: { constraints: [node.role == manager] } }
networks: { agents: { driver: overlay, attachable: true } }
volumes: { data: {} }
