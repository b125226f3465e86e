"""Time a leader election from a surviving manager, for demo-failover.sh.

A line on stdin starts the timer. The script then prints the new leader and the elapsed
milliseconds. Both times are taken on this machine, so clock skew doesn't matter.
"""

import sys
import time

from swarm.cli.framework.session import Session
from swarm.client import SwarmError

PAUSE_S = 0.005
TIMEOUT_S = 60.0


def main() -> int:
    client = Session().client

    def leader_id() -> int:
        info = client.daemon.info()
        return info.leader_raft_id

    old = leader_id()
    print("watching", flush=True)
    sys.stdin.readline()
    moment = time.monotonic()
    while leader_id() in (0, old):
        if time.monotonic() - moment > TIMEOUT_S:
            print(f"there was no leader within {TIMEOUT_S:g} s", file=sys.stderr)
            return 1
        time.sleep(PAUSE_S)
    took_ms = (time.monotonic() - moment) * 1000
    nodes = client.nodes.list()
    name = next(view.node.description.hostname for view in nodes if view.manager.leader)
    print(f"{name} {took_ms:.0f}", flush=True)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except SwarmError as error:
        sys.exit(error.message)
