# A small shop. Each deployment migrates the database first, and then tries the new version on
# one web server. README.md says how to run it.
name: shop

x-app: &app
  build: app
  environment:
    PGHOST: db
    PGUSER: shop
    PGDATABASE: shop
  secrets: [db_password]

services:
  db:
    image: postgres:17
    restart: unless-stopped
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes:
      - data:/var/lib/postgresql/data
    healthcheck:
      # While PostgreSQL creates the database, it already answers on its socket, but not over TCP.
      test: pg_isready --host 127.0.0.1 --username shop
      start_period: 5m
      start_interval: 500ms

  migrate:
    <<: *app
    command: python3 migrate.py
    restart: "no"
    depends_on:
      db:
        condition: service_healthy

  web:
    <<: *app
    restart: unless-stopped
    ports:
      - "8091:8000"
    depends_on:
      migrate:
        condition: service_completed_successfully
    healthcheck:
      test: wget -qO /dev/null http://127.0.0.1:8000/health
      interval: 1s
      retries: 5
      # On a busy machine, the server can need more than five seconds to start.
      start_period: 30s
      start_interval: 1s
    deploy:
      replicas: 2
      labels:
        swarm.canary: "1"
      # An old server stops only when its replacement is healthy. If that fails, the old ones stay.
      update_config:
        order: start-first
        monitor: 1s
        failure_action: rollback
      rollback_config:
        order: start-first
        monitor: 1s

  report:
    <<: *app
    command: python3 report.py
    deploy:
      mode: replicated-job
      labels:
        swarm.schedule: "30 2 * * *"
        swarm.schedule.timezone: Europe/Berlin
      restart_policy:
        max_attempts: 3

secrets:
  db_password:
    file: db_password.txt

volumes:
  data:
