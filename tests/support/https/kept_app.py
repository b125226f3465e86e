"""A web program that keeps its connections. It answers with its task, its colour and its client."""

import http.server
import os
import time
from urllib.parse import parse_qsl, urlsplit


class Page(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    timeout = 2  # Gunicorn closes an idle connection after this time too.

    def do_GET(self) -> None:
        """The query can have `status`, `pause` in seconds, and `stream` or `close`."""
        query = dict(parse_qsl(urlsplit(self.path).query))
        body = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        time.sleep(float(query.get("pause", 0)))
        words = os.environ["TASK_ID"], os.environ["COLOUR"], self.client_address[1], body or "-"
        text = " ".join(map(str, words)).encode()
        self.send_response(int(query.get("status", 200)))
        if "stream" in query:
            self.send_header("Connection", "close")
        else:
            self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        time.sleep(0.2 * ("stream" in query))
        self.wfile.write(text)
        if "close" in query:
            server.shutdown()

    def do_POST(self) -> None:
        self.do_GET()

    def log_message(self, *_: object) -> None:
        pass


if __name__ == "__main__":
    time.sleep(float(os.environ.get("START_S", "0")))
    http.server.ThreadingHTTPServer.request_queue_size = 128
    with http.server.ThreadingHTTPServer(("", 3000), Page) as server:
        server.serve_forever()
    time.sleep(1e6)
