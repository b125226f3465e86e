"""The shop's web server. It lists the products, and takes orders."""

import signal
import threading
from html import escape
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from database import transaction

TITLE = "The shop"
PRODUCTS = """
    SELECT products.id, name, count(orders.id)
    FROM products LEFT JOIN orders ON product_id = products.id
    GROUP BY products.id ORDER BY name
"""
ORDER = "INSERT INTO orders (product_id) SELECT id FROM products WHERE id::text = %s RETURNING id"


class Shop(BaseHTTPRequestHandler):
    timeout = 5  # An idle connection must not delay the shutdown.

    def do_GET(self):
        if self.path == "/health":
            # This doesn't ask the database, because replacing the web servers wouldn't repair it.
            self.send_page(HTTPStatus.OK, "healthy")
        elif self.path == "/":
            self.send_page(HTTPStatus.OK, render_products())
        else:
            self.send_error(HTTPStatus.NOT_FOUND)

    def do_POST(self):
        with transaction() as cursor:
            cursor.execute(ORDER, [self.path.removeprefix("/order/")])
            order = cursor.fetchone()
        if order:
            self.send_page(HTTPStatus.CREATED, f'Thanks for order {order[0]}. <a href="/">Back</a>')
        else:
            self.send_error(HTTPStatus.NOT_FOUND)

    def send_page(self, status, html):
        body = f"{html}\n".encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/html; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def render_products():
    with transaction() as cursor:
        cursor.execute(PRODUCTS)
        forms = [
            f'<form method="post" action="/order/{product_id}">'
            f"{escape(name)}: {sold} sold <button>Order</button></form>"
            for product_id, name, sold in cursor
        ]
    return "\n".join([f"<h1>{TITLE}</h1>", *forms])


with ThreadingHTTPServer(("", 8000), Shop) as server:
    # After SIGTERM, the server finishes the requests that it has started.
    server.daemon_threads = False
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
    server.serve_forever()
