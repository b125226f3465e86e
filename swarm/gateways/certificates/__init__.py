"""The service behind every Traefik. It runs as two replicas in deploy/traefik.yml.

traefik.py renders the domains' routes. replica.py orders their certificates by ACME. failover.py
withdraws the addresses of dead nodes from DNS. See docs/design/domains.md.
"""
