"""Tests of deploy/traefik.yml with the real Traefik, and with Caddy as the ACME authority."""
