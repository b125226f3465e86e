#!/bin/sh
set -eu
name=$(hostname)
password=$(cat /run/secrets/postgres_admin_password)
export PATRONI_NAME="$name"
export PATRONI_RESTAPI_CONNECT_ADDRESS="$name:8008" PATRONI_POSTGRESQL_CONNECT_ADDRESS="$name:5432"
export PATRONI_SUPERUSER_PASSWORD="$password" PATRONI_REPLICATION_PASSWORD="$password"
exec patroni /etc/postgres/patroni.yaml
