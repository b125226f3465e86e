"""Send requests in the background and record what happens to each."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Generator, Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import NamedTuple

from tests.support.networks.callers import TIMEOUT_S, Answer, Caller, send_request
from tests.support.networks.lab import Lab, Task
from tests.support.waiting import WAIT_S, until

PORTS = "-p 8080:80 -p 8080:80/udp"


class Target(NamedTuple):
    caller: Caller
    host: str
    port: int = 80


class Outcome(NamedTuple):
    """The result of one request. It has either the id of the task that answered, or an error."""

    host: str
    # This is wall-clock time, so that it can be compared with the times in the store and in logs.
    started_at: float
    duration_s: float
    task_id: str
    error: str


def list_published(lab: Lab, port: int = 8080) -> list[Target]:
    """Return the published port of each node, as the outside client reaches it."""
    return [Target(lab.outside, node.address, port) for node in lab.nodes]


def wait_for_answer(target: Target, *, udp: bool = False) -> Answer:
    """Send requests until one is answered. After `WAIT_S`, raise the last request's error.

    The first timeout is short, because packets are dropped while a route is missing. Later ones are
    longer, because a busy machine answers slowly.
    """
    deadline, timeout_s = time.monotonic() + WAIT_S, 0.5
    while True:
        try:
            return target.caller.ask(target.host, target.port, udp=udp, timeout_s=timeout_s)
        except OSError as error:
            if time.monotonic() > deadline:
                error.add_note(f"{target} didn't answer within {WAIT_S:g} s.")
                raise
            if isinstance(error, TimeoutError):
                timeout_s = min(2 * timeout_s, TIMEOUT_S)
            time.sleep(0.02)


def wait_until_balanced(
    targets: Iterable[Target], tasks: Sequence[Task], *, udp: bool = False
) -> None:
    """Wait until each of the tasks has answered through each target."""
    for target in targets:
        deadline, missing = time.monotonic() + WAIT_S, {task.id for task in tasks}
        while missing:
            assert time.monotonic() < deadline, f"{missing} never answered at {target}"
            missing.discard(wait_for_answer(target, udp=udp).task_id)


def wait_until_served(targets: Iterable[Target], tasks: Sequence[Task]) -> None:
    """Wait until one of the tasks answers through each target. A domain prefers the nearest."""
    for target in targets:
        assert wait_for_answer(target).task_id in {task.id for task in tasks}


def wait_for_more(outcomes: Sequence[Outcome], count: int) -> None:
    """Wait until `count` more requests have ended."""
    goal = len(outcomes) + count
    until(lambda: len(outcomes) >= goal, WAIT_S, f"{count} more requests end")


@contextmanager
def send_traffic(
    targets: Sequence[Target], per_second: int, timeout_s: float = TIMEOUT_S
) -> Generator[list[Outcome]]:
    """Call the targets in turn during the block, and yield the growing list of outcomes.

    Each request has a new connection. A slow request doesn't delay the following ones.
    """
    outcomes: list[Outcome] = []
    requests: list[Future[None]] = []
    stopped = threading.Event()

    def send_one(target: Target) -> None:
        started_at, task_id, error = time.time(), "", ""
        try:
            task_id = target.caller.ask(target.host, target.port, timeout_s=timeout_s).task_id
        except OSError as failure:
            error = repr(failure)
        outcomes.append(Outcome(target.host, started_at, time.time() - started_at, task_id, error))

    def send_all() -> None:
        due = time.monotonic()
        for target in itertools.cycle(targets):
            # Missed requests are skipped. Catching up would overload a busy machine even more.
            due = max(due + 1 / per_second, time.monotonic())
            if stopped.wait(due - time.monotonic()):
                return
            requests.append(pool.submit(send_one, target))

    with ThreadPoolExecutor(500) as pool:
        sender = pool.submit(send_all)
        try:
            yield outcomes
        finally:
            stopped.set()
            sender.result()
    for request in requests:
        request.result()


@contextmanager
def send_datagrams(targets: Sequence[Target]) -> Generator[list[dict[str, float]]]:
    """Keep sending to each target from a single UDP socket during the block.

    Yield a dictionary for each target, with the wall-clock time of each task's first answer.
    """
    first_answers: list[dict[str, float]] = [{} for _ in targets]
    stopped = threading.Event()

    def keep_sending(target: Target, time_by_task: dict[str, float]) -> None:
        with target.caller.connect(target.host, target.port, udp=True, timeout_s=0.02) as sender:
            while not stopped.wait(0.01):
                with suppress(OSError):
                    time_by_task.setdefault(send_request(sender).task_id, time.time())

    with ThreadPoolExecutor(len(targets)) as pool:
        senders = pool.map(keep_sending, targets, first_answers)
        try:
            yield first_answers
        finally:
            stopped.set()
            list(senders)


def wait_for_kernel_path(lab: Lab) -> None:
    """Wait until all routers have taken over port 8080 from the proxy, which hides the client."""
    outside = lab.outside

    def is_client_seen() -> bool:
        return all(outside.ask(n.address, 8080).client == outside.address for n in lab.nodes)

    until(is_client_seen, WAIT_S, "the task sees the client's address through all nodes")
