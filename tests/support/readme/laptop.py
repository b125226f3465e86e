"""Type commands on the laptop and on its machines, and place orders in the shop."""

import itertools
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import NamedTuple, TypeVar

from swarm.client import SwarmError
from swarm.client.machines.machine import Machine
from swarm.client.ssh import get_connection

T = TypeVar("T")
# This limit only catches hangs. A small machine can need many minutes to boot or to build.
WAIT_S = 1200
_BASH = ("bash", "--norc", "-eo", "pipefail", "-c")


class Order(NamedTuple):
    number: int
    # This is a Unix time from the shop's own clock, because the laptop's may differ.
    confirmed_at: float


class Laptop:
    """Uses `home` as the home folder, so swarmctl can't reach the user's own clusters."""

    def __init__(self, home: Path, secrets: list[str]) -> None:
        self.project, self._home, self._secrets = home / "shop", home, secrets
        self.project.mkdir()
        # The user's settings of ssh may need the real home folder.
        ssh = shlex.join(["env", f"HOME={Path.home()}", shutil.which("ssh") or "/usr/bin/ssh"])
        (home / "ssh").write_text(f'#!/bin/sh\nexec {ssh} "$@"\n')
        (home / "ssh").chmod(0o755)
        path = f"{home}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        inherited = {k: v for k, v in os.environ.items() if not k.startswith(("SWARM", "COMPOSE"))}
        self._environment = inherited | {"HOME": str(home), "PATH": path}

    def hide_secrets(self, text: str) -> str:
        return re.sub("|".join([*map(re.escape, self._secrets), r"SWM[A-Z]+-\S+"]), "***", text)

    def log(self, text: str) -> None:
        with (self._home / "log.txt").open("a") as log:
            print(time.strftime("%X"), self.hide_secrets(text), file=log)

    def run(self, script: str, stdin: str = "") -> str:
        """Run a script in the project's folder, and return its stdout. No command may fail."""
        self.log(f"$ {script}")
        # After a timeout, the script's children would keep a pipe open.
        with tempfile.TemporaryFile("w+") as stdout, tempfile.TemporaryFile("w+") as stderr:
            options = {"cwd": self.project, "env": self._environment, "timeout": 2 * WAIT_S}
            done = subprocess.run(
                [*_BASH, script], input=stdin.encode(), stdout=stdout, stderr=stderr, **options
            )
            stdout.seek(0)
            stderr.seek(0)
            output, errors = stdout.read(), stderr.read()
        self.log(errors + output)
        assert done.returncode == 0, f"{script}\n{errors}{output}"
        return output

    def run_on(self, machine: Machine, script: str, stdin: bytes = b"") -> str:
        """Run a script as root, and return its stdout mixed with its stderr."""
        self.log(f"{machine.name}# {script}")
        machine.connect()
        command = shlex.join([*_BASH, f"PATH=$PATH:/usr/sbin; {script}"])
        return "\n".join(get_connection(machine.address).run(command, stdin, self.log))


def wait_for(what: Callable[[], T], saying: str) -> T:
    """Call `what` until it returns a true value. It may fail meanwhile."""
    deadline = time.monotonic() + WAIT_S
    while True:
        try:
            if last := what():
                return last
        except (AssertionError, SwarmError) as error:
            last = error
        assert time.monotonic() < deadline, f"{last}\nWaited {WAIT_S} s until {saying}."
        time.sleep(2)


class Customer:
    """Orders with HTTPS at each of the domain's addresses in turn, and keeps the confirmations."""

    def __init__(self, domain: str, addresses: list[str]) -> None:
        self.orders: list[Order] = []
        self._domain, self._addresses = domain, addresses

    def order(self, address: str) -> Order:
        curl = ["curl", "-q", "-fsSi", "--noproxy", "*", "--connect-timeout", "3", "-m", "20"]
        curl += ["--connect-to", f"::{address}:", "-d", "", f"https://{self._domain}/order/1"]
        done = subprocess.run(curl, capture_output=True, text=True)
        found = re.search(r"(?is)\ndate: (.*?)\n.*order (\d+)", done.stdout)
        assert found, f"{address}: {done.stderr}"
        self.orders.append(Order(int(found[2]), parsedate_to_datetime(found[1]).timestamp()))
        return self.orders[-1]

    def order_everywhere(self) -> None:
        for address in self._addresses:
            wait_for(lambda address=address: self.order(address), "each machine takes an order")

    @contextmanager
    def ordering(self) -> Generator[None]:
        """Order during the block. Before it and after it, each machine must take an order."""

        def keep_ordering() -> None:
            for address in itertools.cycle(self._addresses):
                if over.wait(0.5):
                    return
                with suppress(AssertionError):
                    self.order(address)

        self.orders.clear()
        self.order_everywhere()
        over, thread = threading.Event(), threading.Thread(target=keep_ordering)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()
        self.order_everywhere()

    def list_lost(self, stored: set[int]) -> list[Order]:
        """Return the confirmed orders that aren't stored, or whose number was used again."""
        kept = {order.number: order for order in self.orders if order.number in stored}
        return [order for order in self.orders if kept.get(order.number) is not order]

    def describe_outage(self, lost: list[Order]) -> str:
        times = itertools.pairwise(order.confirmed_at for order in self.orders)
        gap_s = max(later - earlier for earlier, later in times)
        return f"No order for {gap_s:.0f} s. Lost {len(lost)} of {len(self.orders)} orders"
