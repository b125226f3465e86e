"""Apply the new files in migrations/. If one fails, the database stays as it was."""

import sys
from pathlib import Path

import psycopg2
from database import transaction

try:
    with transaction() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS migrations (name text PRIMARY KEY)")
        for path in sorted(Path("migrations").glob("*.sql")):
            cursor.execute("INSERT INTO migrations VALUES (%s) ON CONFLICT DO NOTHING", [path.name])
            if cursor.rowcount:
                print(f"Applying {path.name}")
                cursor.execute(path.read_text())
except psycopg2.Error as error:
    sys.exit(f"The migration failed: {error}")
print("The database is up to date.")
