"""A web server that stores each order as a file and then in databases.

It runs in a container. As in most applications, connections stay open, and queries have no timeout.
"""

import json
import os
import secrets
import signal
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2  # pyright: ignore[reportMissingModuleSource]

UPLOADS = Path("/uploads")
TABLE = "CREATE TABLE IF NOT EXISTS sales (n bigint PRIMARY KEY)"
# Without probes, a client that awaits an answer never learns that its server has died.
KEEPALIVE_S = 15
# A replica keeps its hostname, so that doesn't tell its containers apart.
CONTAINER = secrets.token_hex(6)
connections = {}
lock = threading.Lock()


def ask_postgres(sql):
    if "postgres" not in connections or connections["postgres"].closed:
        password = Path("/run/secrets/db_password").read_text().strip()
        connections["postgres"] = psycopg2.connect(
            password=password, connect_timeout=5, keepalives_idle=KEEPALIVE_S
        )
        connections["postgres"].autocommit = True
    cursor = connections["postgres"].cursor()
    cursor.execute(sql)
    return [row[0] for row in cursor] if cursor.description else []


def ask_mariadb(sql):
    command = ["mariadb", "--connect-timeout=5", "-h", "mariadb", "-N", "test", "-e", sql]
    return list(map(int, subprocess.check_output(command).split()))


def ask_sqlite(sql):
    with closing(sqlite3.connect("/sqlite/sales.db")) as connection, connection:
        return [row[0] for row in connection.execute(sql)]


ASK_BY_NAME = {"postgres": ask_postgres, "mariadb": ask_mariadb, "sqlite": ask_sqlite}
DATABASES = os.environ.get("DATABASES", "postgres").split()


def ask_about_sales(database, sql):
    ASK_BY_NAME[database](TABLE)
    return ASK_BY_NAME[database](sql)


class Orders(BaseHTTPRequestHandler):
    def do_POST(self):
        number = int(self.path[1:])
        with lock:
            # The file isn't synced.
            (UPLOADS / str(number)).write_text(str(number))
            for name in DATABASES:
                ask_about_sales(name, f"INSERT INTO sales VALUES ({number})")
        self.answer(CONTAINER)

    def do_GET(self):
        with lock:
            stored = {name: ask_about_sales(name, "SELECT n FROM sales") for name in DATABASES}
            files = [int(one.name) for one in UPLOADS.iterdir() if one.read_text() == one.name]
        self.answer(stored | {"files": files})

    def answer(self, value):
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
ThreadingHTTPServer(("", 8000), Orders).serve_forever()
