# A stack in the shape of the voting app.
version: "3.9"
services:
  redis: { image: "redis:alpine", networks: [frontend] }
  db:
    image: mysql
    environment: { PASSWORD: secret }
    volumes: ["db-data:/var/lib/data"]
    networks: [backend]
  vote: { image: nginx, ports: ["8080:80"], networks: [frontend], deploy: { replicas: 2 } }
  result: { image: nginx, ports: ["8081:80"], networks: [backend] }
  worker: { image: alpine, networks: [frontend, backend], deploy: { replicas: 2 } }
networks: { frontend: {}, backend: {} }
volumes: { db-data: {} }
