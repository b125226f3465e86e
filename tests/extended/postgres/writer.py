"""Commit rows forever, and record each acknowledged one. This runs in a container.

With CANCEL_AFTER_S, it cancels slow commits, as drivers with a timeout do.
"""

import os
import threading
import time
import uuid
from contextlib import closing
from pathlib import Path

import psycopg2


def commit_rows(connection, record) -> None:
    connection.autocommit = True
    while True:
        key = uuid.uuid4().hex
        timer = threading.Timer(float(os.environ.get("CANCEL_AFTER_S", "3600")), connection.cancel)
        timer.start()
        try:
            connection.cursor().execute("INSERT INTO commits VALUES (%s)", [key])
        finally:
            timer.cancel()
        record.write(f"{key} {time.monotonic()}\n")
        time.sleep(0.05)


if __name__ == "__main__":
    password = Path("/run/secrets/postgres_app_password").read_text().strip()
    with Path("/tmp/commits").open("a", buffering=1) as record:
        while True:
            try:
                with closing(psycopg2.connect(os.environ["DATABASE"], password=password)) as opened:
                    commit_rows(opened, record)
            except psycopg2.Error as error:
                print(error, flush=True)
                time.sleep(0.5)
