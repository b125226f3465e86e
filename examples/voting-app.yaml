# This stack has the services and networks of Docker's voting app, with the demo image in each role.
version: "3.8"
services:
  vote:
    image: swarm/demo
    ports: ["5000:8000"]
    networks: [frontend]
    deploy: {replicas: 2}
  redis:
    image: swarm/demo
    environment: {PORT: 6379}
    networks: [frontend]
  worker:
    image: swarm/demo
    networks: [frontend, backend]
  db:
    image: swarm/demo
    environment: {PORT: 5432}
    networks: [backend]
  result:
    image: swarm/demo
    ports: ["5001:8000"]
    networks: [backend]
networks:
  frontend:
  backend:
