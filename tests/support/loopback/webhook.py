"""A webhook that collects the cluster's messages."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
from collections.abc import Generator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

from tests.support.loopback.cluster import Cluster

# This part of the webhook's URL must appear nowhere.
SECRET = "s3cret-path"


class Webhook(HTTPServer):
    def __init__(self, address: str) -> None:
        super().__init__((address, 0), _Handler)
        self.url = f"json://{address}:{self.server_port}/{SECRET}"
        self.messages: list[str] = []
        self.status = 200

    def add_channel(self, cluster: Cluster, name: str = "ops") -> None:
        command = [sys.executable, "-m", "swarm.cli", "notify", "add", name]
        subprocess.run(command, input=self.url, text=True, env=cluster.environment(), check=True)


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        assert isinstance(self.server, Webhook)
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.messages.append(body["message"])
        self.send_response(self.server.status)
        self.send_header("Location", "/login")
        self.end_headers()

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Keep the tests' output clean."""


@contextmanager
def serve_webhook(address: str = "127.0.0.1") -> Generator[Webhook]:
    with Webhook(address) as webhook:
        threading.Thread(target=webhook.serve_forever, daemon=True).start()
        try:
            yield webhook
        finally:
            webhook.shutdown()
