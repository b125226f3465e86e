\set password `cat /run/secrets/postgres_app_password`
CREATE USER app PASSWORD :'password';
CREATE DATABASE app OWNER app;
