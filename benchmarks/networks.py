"""Compare the paths that a request can take, on five machines made of namespaces, as root."""

from __future__ import annotations

import argparse
import itertools
import json
import os
import re
import sys
from collections import defaultdict
from functools import partial
from pathlib import Path

from benchmarks.report import Report, Row, run_benchmark
from tests.support.docker import current_docker
from tests.support.networks import traffic
from tests.support.networks.lab import (
    IMAGE,
    IMAGE_MOUNT,
    SERVER,
    Lab,
    Task,
    start_lab,
    write_image,
)
from tests.support.networks.traffic import Target
from tests.support.waiting import WAIT_S, until

BULK, REQUESTS, CONNECTIONS, CPU = (
    "throughput",
    "requests on one connection",
    "new connections",
    "CPU time for a connection",
)
UNITS = {BULK: "Gbit/s", REQUESTS: "/s", CONNECTIONS: "/s", CPU: "µs"}
DIRECT, OVERLAY, VIRTUAL, DOCKER = "direct", "overlay", "virtual address", "Docker's -p"
HERE, ELSEWHERE, PROXY = "published, task here", "published, task elsewhere", "proxy"
IPERF = "iperf3 --server --port 81"
TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def measure_speed(lab: Lab, arguments: argparse.Namespace, report: Report) -> None:
    """Measure all paths in each round, so that changes in the machine's load affect them alike."""
    targets = _start_paths(lab)
    samples: dict[tuple[str, str], list[float]] = defaultdict(list)
    for _, (path, target) in itertools.product(range(arguments.rounds), targets.items()):
        samples[BULK, path].append(_run_iperf(target))
        samples[REQUESTS, path].append(_run_wrk(target, "-c 1")[0])
        rate, cpu_us = _open_connections(target)
        samples[CONNECTIONS, path].append(rate)
        samples[CPU, path].append(cpu_us)
    for what, path in itertools.product(UNITS, targets):
        report.add(Row(what, path, UNITS[what], samples[what, path]))
    report.compare(BULK, OVERLAY, DIRECT, more_is_better=True)
    report.compare(BULK, VIRTUAL, OVERLAY, more_is_better=True)
    for ours, theirs in itertools.product((HERE, ELSEWHERE), (PROXY, DOCKER)):
        report.compare(CONNECTIONS, ours, theirs, more_is_better=True)
        report.compare(CPU, ours, theirs)


def _start_paths(lab: Lab) -> dict[str, Target]:
    """Return an HTTP server for each path. An iperf3 server listens on the next higher port."""
    outside, plain = lab.outside, lab.nodes[0]
    caller, web = _start_pair(lab, "-p 8080:80 -p 8081:81")
    web.node.spawn("iperf", f"nsenter --net --target {web.process.name} {IPERF}")
    plain.spawn("iperf", IPERF)
    plain.spawn("server", f"env TASK_ID=direct /usr/bin/python3 {SERVER}")
    # Docker runs outside the cluster, so that its packets don't pass a node's rules as well.
    current_docker.install(outside.path("/"))
    outside.start_dockerd()
    write_image(outside.path("/run/image.tar"))
    outside.shell(
        "docker load --input /run/image.tar && docker run --detach --name web --env TASK_ID=docker "
        f"-p 8080:80 -p 8081:81 {IMAGE_MOUNT} {IMAGE} && docker exec --detach web {IPERF}"
    )
    # Each path to `web` has its own client. Otherwise a source port would reach the task on two
    # paths, and the task would ignore the second connection while the first is in TIME_WAIT.
    lab.create_service("neighbour", "--network front --constraint node.hostname==n4")
    (neighbour,) = lab.wait_for_tasks("neighbour", 1)
    targets = {
        DIRECT: Target(outside, plain.address),
        OVERLAY: Target(caller, web.address_by_network["front"]),
        VIRTUAL: Target(neighbour, lab.find_virtual_address("web", "front")),
        HERE: Target(plain, web.node.address, 8080),
        ELSEWHERE: Target(lab.nodes[1], caller.node.address, 8080),
        # The proxy serves clients on loopback. Its task is on another node.
        PROXY: Target(caller.node, "127.0.0.1", 8080),
        DOCKER: Target(plain, outside.address, 8080),
    }
    for client, host, port in targets.values():
        until(partial(client.try_asking, host, port), WAIT_S)
    return targets


def _start_pair(lab: Lab, web_flags: str) -> tuple[Task, Task]:
    """Start the services `caller` and `web` with one task each, on different workers."""
    lab.create_service("caller", "--network front --constraint node.hostname==n4")
    lab.create_service("web", f"--network front --constraint node.hostname==n5 {web_flags}")
    (caller,), (web,) = lab.wait_for_tasks("caller", 1), lab.wait_for_tasks("web", 1)
    traffic.wait_until_balanced([Target(caller, "web")], [web])
    return caller, web


def _run_iperf(target: Target) -> float:
    output = target.caller.run(f"iperf3 --json --time 1 -c {target.host} -p {target.port + 1}")
    return json.loads(output)["end"]["sum_received"]["bits_per_second"] / 1e9


def _open_connections(target: Target) -> tuple[float, float]:
    return _run_wrk(target, "-c 16 -H 'Connection: close'")


def _run_wrk(target: Target, flags: str) -> tuple[float, float]:
    """Return the requests per second, and the whole machine's CPU microseconds for each."""
    before_s = _read_machine_cpu_s()
    output = target.caller.run(f"wrk -t 1 -d 1s {flags} http://{target.host}:{target.port}/")
    used_s = _read_machine_cpu_s() - before_s
    for errors in re.findall(r"Socket errors.*", output):
        print(f"  {target.host}:{target.port}: {errors}", file=sys.stderr)
    ((count, rate),) = re.findall(r"(\d+) requests in.*Requests/sec: +(\S+)", output, re.DOTALL)
    return float(rate), 1e6 * used_s / int(count)


def _read_machine_cpu_s() -> float:
    user, nice, system, _, _, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / TICKS_PER_S


def measure(arguments: argparse.Namespace, report: Report) -> None:
    current_docker.provide_programs()
    with start_lab() as lab:
        lab.swarmctl("network create -d overlay --subnet 10.8.0.0/16 front")
        measure_speed(lab, arguments, report)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    run_benchmark("Networks", parser, measure)


if __name__ == "__main__":
    main()
