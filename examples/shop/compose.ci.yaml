# A CI job adds this file to compose.yaml. See docs/how-to/deploy-compose.md.
services:
  web:
    deploy:
      labels:
        # Nobody is there to look at a canary, so all web servers are updated.
        swarm.canary: !reset

secrets:
  # The database's password stays in the cluster, and out of git.
  db_password: !override
    external: true
    name: shop_db_password
