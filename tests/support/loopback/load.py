"""Send requests to a published port while a test changes the service behind it."""

import http.client
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

PORT = 8090
# A task gets requests once it is healthy, so the check must fail until its server listens.
HEALTH = (
    "--health-cmd=wget -qO- 127.0.0.1:8000/healthz",
    "--health-interval=1s",
    "--health-retries=1000",
)


@dataclass
class Load:
    """The results of clients that send requests in a loop, each on a new connection."""

    answered_by: dict[str, int] = field(default_factory=dict[str, int])
    failures: list[str] = field(default_factory=list[str])


@contextmanager
def load(addresses: list[str]) -> Iterator[Load]:
    seen, over = Load(), threading.Event()

    def ask(address: str) -> None:
        while not over.wait(0.01):
            connection = http.client.HTTPConnection(address, PORT, timeout=30)
            try:
                connection.request("GET", "/")
                answer = connection.getresponse()
                lines = dict(
                    line.split(": ", 1)
                    for line in answer.read().decode().split("\n\n")[0].split("\n")
                )
                seen.answered_by[lines["task"]] = seen.answered_by.get(lines["task"], 0) + 1
            except (OSError, http.client.HTTPException, KeyError, ValueError) as error:
                seen.failures.append(f"{address}: {error!r}")
            finally:
                connection.close()

    threads = [threading.Thread(target=ask, args=(address,)) for address in addresses]
    for thread in threads:
        thread.start()
    try:
        yield seen
    finally:
        over.set()
        for thread in threads:
            thread.join()
