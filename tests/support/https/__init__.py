"""Tests of the add-on https with the real Traefik, and with Caddy and Pebble as authorities."""
