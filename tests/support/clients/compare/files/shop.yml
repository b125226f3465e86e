version: "3.8"
services:
  front:
    image: nginx:1.27
    ports: ["8090:80"]
    networks: [inner]
    environment: { GREETING: "${GREETING:-hello}" }
    configs: [{ source: page, target: /usr/share/nginx/html/index.html }]
    deploy:
      replicas: 2
      labels: { tier: front }
      placement: { constraints: [node.role == manager] }
      update_config: { parallelism: 2, order: start-first, monitor: 1s }
  store:
    image: redis:7
    networks: [inner]
    secrets: [password]
    volumes: [data:/data]
    deploy:
      placement: { constraints: [node.role == manager] }
networks: { inner: { attachable: true } }
volumes: { data: {} }
configs: { page: { file: page.html } }
secrets: { password: { external: true, name: db_password } }
