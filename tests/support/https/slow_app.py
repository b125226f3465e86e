"""A web program for long requests. It listens on its hostname, as Next.js does."""

import http.server
import os
import socket
import ssl
import sys
import time


class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.headers["Upgrade"]:
            self.send_response(101)
            self.send_header("Connection", "Upgrade")
            self.send_header("Upgrade", "websocket")
            self.end_headers()
            self.wfile.write(self.rfile.readline())
        elif self.headers["Content-Length"]:
            self.do_PUT()
        else:
            self.answer(self.headers["X-Forwarded-For"])

    def do_PUT(self) -> None:
        self.answer(str(len(self.rfile.read(int(self.headers["Content-Length"])))))

    def answer(self, text: str) -> None:
        """Send a text. With the query ?SECONDS, pause between the headers and the text."""
        self.send_response(200)
        self.end_headers()
        time.sleep(int(self.path.partition("?")[2] or 0))
        self.wfile.write(f"{sys.argv[1]} {text}".encode())


if __name__ == "__main__":
    address = (socket.gethostname(), int(os.environ.get("PORT", "3000")))
    # With the default of 5, the kernel may reset one of several connections that come together.
    http.server.ThreadingHTTPServer.request_queue_size = 128
    server = http.server.ThreadingHTTPServer(address, Page)
    if "CERTIFICATE" in os.environ:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(os.environ["CERTIFICATE"])
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    server.serve_forever()
