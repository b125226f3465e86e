"""An application with PostgreSQL, uploads and migrations. It runs in a container.

`migrate` brings the schema to the version in SCHEMA. Version 2 drops a column and deletes files.
"""

import json
import os
import signal
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2  # pyright: ignore[reportMissingModuleSource]

UPLOADS = Path("/uploads")
SCHEMA = int(os.environ["SCHEMA"])


def ask(sql, *values):
    password = Path("/run/secrets/db_password").read_text().strip()
    with closing(psycopg2.connect(password=password, connect_timeout=5)) as connection, connection:
        (cursor := connection.cursor()).execute(sql, values)
        return cursor.fetchall() if cursor.description else []


def migrate():
    ask("CREATE TABLE IF NOT EXISTS notes (name text PRIMARY KEY, body text)")
    if SCHEMA == 2:
        ask("ALTER TABLE notes DROP COLUMN IF EXISTS body")
        for path in UPLOADS.iterdir():
            path.unlink()


class Notes(BaseHTTPRequestHandler):
    def do_GET(self):
        rows = ask(f"SELECT {'name' if SCHEMA == 2 else 'body'} FROM notes ORDER BY name")
        files = sorted(path.name for path in UPLOADS.iterdir())
        self.answer({"schema": SCHEMA, "rows": [row[0] for row in rows], "files": files})

    def do_POST(self):
        (UPLOADS / (name := self.path[1:])).write_text(name)
        if SCHEMA == 2:
            ask("INSERT INTO notes VALUES (%s)", name)
        else:
            ask("INSERT INTO notes VALUES (%s, %s)", name, f"body of {name}")
        self.answer(name)

    def do_DELETE(self):
        ask("DELETE FROM notes WHERE name = %s", name := self.path[1:])
        (UPLOADS / name).unlink()
        self.answer(name)

    def answer(self, value):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    def log_message(self, *_):
        pass


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    if sys.argv[1:] == ["migrate"]:
        migrate()
    else:
        ThreadingHTTPServer(("", 8000), Notes).serve_forever()
