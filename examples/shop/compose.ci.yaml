# A CI job adds this file, so that the database's password stays in the cluster and out of git.
secrets:
  db_password: !override
    external: true
    name: shop_db_password
