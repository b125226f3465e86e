"""The service that orders HTTPS certificates by ACME and gives them to every Traefik.

It runs as two replicas in deploy/traefik.yml. Start at replica.py. See docs/design/networks.md.
"""
