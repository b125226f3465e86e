"""The program that the tasks of the network tests run.

Port 80 answers HTTP requests and UDP datagrams with the task's id and the client's address, and
/metrics has the id for Prometheus. TCP port 7 sends back all that it receives. The program exits
immediately on SIGTERM, so requests fail if a node stops it without draining.
"""

import os
import select
import signal
import socket
import threading

TASK_ID = os.environ["TASK_ID"]


def echo_connections(listener: socket.socket) -> None:
    while True:
        with listener.accept()[0] as connection:
            try:
                while data := connection.recv(1 << 16):
                    connection.sendall(data)
            except ConnectionError:
                continue


def make_body(request: str, peer: str) -> str:
    if request.startswith("GET /metrics "):
        return f'task{{id="{TASK_ID}"}} 1\n'
    forwarded_for = request.partition("\r\nX-Forwarded-For: ")[2].partition("\r")[0]
    return f"{TASK_ID} {forwarded_for or peer}"


def answer_request(connection: socket.socket) -> bool:
    """Answer one HTTP request, and return True if the connection stays open."""
    try:
        if request := connection.recv(4096):
            body = make_body(request.decode(errors="replace"), connection.getpeername()[0])
            keep_open = b"Connection: close" not in request
            head = f"Content-Length: {len(body)}" + ("" if keep_open else "\r\nConnection: close")
            connection.sendall(f"HTTP/1.1 200 OK\r\n{head}\r\n\r\n{body}".encode())
            return keep_open
    except OSError:
        pass
    return False


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    echo = socket.create_server(("", 7))
    threading.Thread(target=echo_connections, args=(echo,), daemon=True).start()
    datagrams = socket.socket(type=socket.SOCK_DGRAM)
    datagrams.bind(("", 80))
    listener = socket.create_server(("", 80), backlog=1024)
    sockets = [listener, datagrams]
    while True:
        for ready in select.select(sockets, [], [])[0]:
            if ready is listener:
                sockets.append(listener.accept()[0])
            elif ready is datagrams:
                client = datagrams.recvfrom(4096)[1]
                datagrams.sendto(f"{TASK_ID} {client[0]}".encode(), client)
            elif not answer_request(ready):
                sockets.remove(ready)
                ready.close()


if __name__ == "__main__":
    main()
