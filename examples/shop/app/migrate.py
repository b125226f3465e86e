"""Apply the new files in migrations/. If one fails, the database stays as it was."""

import sys
from pathlib import Path

import psycopg2
from database import transaction

try:
    with transaction() as cursor:
        # A query that waits for a lock blocks the shop's queries behind it, so give up early.
        cursor.execute("SET lock_timeout = '10s'")
        # If this container is stopped, PostgreSQL must end its query and release the locks.
        cursor.execute("SET client_connection_check_interval = '1s'")
        cursor.execute("CREATE TABLE IF NOT EXISTS migrations (name text PRIMARY KEY)")
        for path in sorted(Path("migrations").glob("*.sql")):
            cursor.execute("INSERT INTO migrations VALUES (%s) ON CONFLICT DO NOTHING", [path.name])
            if cursor.rowcount:
                print(f"Applying {path.name}")
                cursor.execute(path.read_text())
except psycopg2.Error as error:
    sys.exit(f"The migration failed: {error}")
print("The database is up to date.")
