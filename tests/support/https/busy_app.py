"""A site whose requests are slow, so that a power cut finds many of them in progress."""

import base64
import hashlib
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import Empty, SimpleQueue

import psycopg2

# RFC 6455 defines this constant.
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
pool = SimpleQueue()


def query(text, *values):
    """Run a transaction on a pooled connection. It has no timeout, as in most programs."""
    try:
        connection = pool.get_nowait()
    except Empty:
        connection = psycopg2.connect("host=db user=shop password=secret")
    with connection, connection.cursor() as cursor:
        cursor.execute(text, values)
        rows = cursor.fetchall()
        time.sleep(0.1)
    pool.put(connection)
    return rows


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    # Production servers do this too. Otherwise a body would follow its headers 40 ms later, and no
    # proxy can repeat a GET whose answer has begun.
    disable_nagle_algorithm = True

    def do_GET(self):
        if self.path == "/socket":
            key = (self.headers["Sec-WebSocket-Key"] + WEBSOCKET_GUID).encode()
            accept = base64.b64encode(hashlib.sha1(key).digest()).decode()
            headers = {"Upgrade": "websocket", "Connection": "Upgrade"}
            self.stream(101, headers | {"Sec-WebSocket-Accept": accept}, b"\x81\x01x")
        elif self.path == "/events":
            self.stream(200, {"Content-Type": "text/event-stream"}, b"data: x\n\n")
        elif self.path == "/locked":
            self.answer_with_query("SELECT pg_advisory_xact_lock(1)")
        elif self.path == "/repeated":
            self.answer_with_query("SELECT n FROM posts GROUP BY n HAVING count(*) > 1")
        else:
            time.sleep(0.5)
            self.answer(200, "page")

    def do_POST(self):
        insert = "INSERT INTO posts VALUES (%s); COMMIT; SELECT pg_sleep(0.5)"
        self.answer_with_query(insert, self.path)

    def do_PUT(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.answer(200, hashlib.sha256(body).hexdigest())

    def answer_with_query(self, *arguments):
        try:
            self.answer(200, str(query(*arguments)))
        except psycopg2.Error:
            self.answer(503, "")

    def answer(self, status, text):
        self.send_head(status, {"Content-Length": str(len(text))})
        self.wfile.write(text.encode())

    def stream(self, status, headers, message):
        self.send_head(status, headers)
        self.close_connection = True
        with suppress(OSError):
            while self.wfile.write(message):
                time.sleep(0.5)

    def send_head(self, status, headers):
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()


ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer(("", 8000), Handler).serve_forever()
