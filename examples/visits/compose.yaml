# A web page that asks a second service how often it was visited. The count is stored in a volume.
# Both images start from the built-in swarm/demo, so nothing is pulled.
services:
  web:
    build: web
    ports:
      - "8090:8000"
    deploy:
      replicas: 2

  counter:
    image: swarm/demo
    configs:
      - source: count
        target: /www/cgi-bin/count
        mode: 0755
    volumes:
      - data:/data

configs:
  count:
    file: count.sh

volumes:
  data:
