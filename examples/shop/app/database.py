"""Connect to the PostgreSQL server that the variables PGHOST, PGUSER and PGDATABASE name."""

from contextlib import closing, contextmanager
from pathlib import Path

import psycopg2


@contextmanager
def transaction():
    """Yield a cursor. Commit after the block, or roll back if it raises."""
    password = Path("/run/secrets/db_password").read_text().strip()
    with closing(psycopg2.connect(password=password, connect_timeout=5)) as connection, connection:
        yield connection.cursor()
