"""Measure the networks of five nodes on machines made of namespaces. This needs root.

`speed` compares the paths that a request can take. `delays` measures how soon traffic follows a
change or a fault. `scale` measures the cost of many services on one network.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import re
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from benchmarks.report import OURS, Report, Row, quantile, run_benchmark
from tests.support.docker import current_docker
from tests.support.networks import traffic
from tests.support.networks.lab import (
    AGENT,
    IMAGE,
    IMAGE_MOUNT,
    SERVER,
    Lab,
    Node,
    Task,
    start_lab,
    write_image,
)
from tests.support.networks.traffic import Outcome, Target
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
        # The proxy serves a node's own processes. Its task is on another node.
        PROXY: Target(caller.node, caller.node.address, 8080),
        DOCKER: Target(plain, outside.address, 8080),
    }
    for client, host, port in targets.values():
        until(partial(client.try_asking, host, port), WAIT_S)
    return targets


def _start_pair(lab: Lab, web_flags: str = "") -> tuple[Task, Task]:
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


def measure_delays(lab: Lab, arguments: argparse.Namespace, report: Report) -> None:
    lab.create_service("web", "--network front -p 8080:80 -p 8080:80/udp")
    _measure_scaling(lab, arguments.changes, report)
    for what, measure in (
        ("first datagram after scaling from 0", _time_first_datagram),
        ("last failed request after a task's death", _time_task_death),
        ("published port back after a firewall flush", _time_flush),
        ("slowest request while a node is cut off", _time_cut_off),
    ):
        _add_delays(report, what, [measure(lab) for _ in range(arguments.rounds)])
    _measure_encryption(lab, arguments.rounds, report)


def _measure_scaling(lab: Lab, changes: int, report: Report) -> None:
    """Add and remove a second task, and time its first and last request from the store's change."""
    running_at: dict[str, float] = {}
    removed_at: dict[str, float] = {}
    old = {task.id for task in _scale_web(lab, 1)}
    with traffic.send_traffic(traffic.list_published(lab), 200) as outcomes:
        for _ in range(changes // 2):
            lab.scale_service("web", 2)
            both = {task.id for task in lab.wait_for_tasks("web", 2)}
            (added,) = both - old
            running_at[added] = _read_change_time(lab, added)
            until(lambda task_id=added: _list_starts(outcomes[-100:], task_id), WAIT_S)
            requested_at = time.time()
            lab.scale_service("web", 1)
            old = {task.id for task in lab.wait_for_tasks("web", 1)}
            removed_at[(both - old).pop()] = requested_at
    first = [min(_list_starts(outcomes, task_id)) - at for task_id, at in running_at.items()]
    last = [max([at, *_list_starts(outcomes, task_id)]) - at for task_id, at in removed_at.items()]
    _add_delays(report, "first request of a new task", first)
    _add_delays(report, "last request of a removed task", last)
    failed = sum(bool(outcome.error) for outcome in outcomes)
    report.add(Row("failed while scaling", OURS, "requests", [failed], {"of": len(outcomes)}))


def _list_starts(outcomes: Sequence[Outcome], task_id: str) -> list[float]:
    return [outcome.started_at for outcome in outcomes if outcome.task_id == task_id]


def _read_change_time(lab: Lab, task_id: str) -> float:
    """Return when the leader proposed the task's latest change, shortly before its commit."""
    return lab.client.tasks.get(task_id).task.meta.updated_at_ns / 1e9


def _scale_web(lab: Lab, replicas: int) -> list[Task]:
    lab.scale_service("web", replicas)
    tasks = lab.wait_for_tasks("web", replicas)
    traffic.wait_until_balanced(traffic.list_published(lab), tasks)
    return tasks


def _time_first_datagram(lab: Lab) -> float:
    _scale_web(lab, 3)
    with traffic.send_datagrams(traffic.list_published(lab)) as first_answers:
        _scale_web(lab, 0)
        (task,) = _scale_web(lab, 1)
        until(lambda: all(task.id in seen for seen in first_answers), WAIT_S)
    return max(seen[task.id] for seen in first_answers) - _read_change_time(lab, task.id)


def _time_task_death(lab: Lab) -> float:
    task = _scale_web(lab, 2)[0]
    with traffic.send_traffic(traffic.list_published(lab), 200) as outcomes:
        task.kill()
        killed_at = time.time()
        until(lambda: task not in lab.wait_for_tasks("web", 2), WAIT_S)
    return max([0, *(outcome.started_at - killed_at for outcome in outcomes if outcome.error)])


def _time_flush(lab: Lab) -> float:
    node = lab.nodes[-1]
    node.run("nft flush ruleset")
    return _time_until(lambda: lab.outside.try_asking(node.address, 8080))


def _time_cut_off(lab: Lab) -> float:
    lost = _scale_web(lab, 5)[-1].node
    targets = [each for each in traffic.list_published(lab) if each.host != lost.address]
    with lost.cut_off(), traffic.send_traffic(targets, 200) as outcomes:
        traffic.wait_for_more(outcomes, 300)
    return max(outcome.duration_s for outcome in outcomes)


def _measure_encryption(lab: Lab, rounds: int, report: Report) -> None:
    lab.swarmctl("network create -d overlay --opt encrypted vault")
    lab.create_service("db", "--replicas 2 --replicas-max-per-node 1 --network vault")
    caller, task = lab.wait_for_tasks("db", 2)
    ask = partial(caller.try_asking, task.address_by_network["vault"])
    task.node.spawn("iperf", f"nsenter --net --target {task.process.name} {IPERF}")
    _add_delays(report, "first request on an encrypted network", [_time_until(ask)])
    delays_s: list[float] = []
    for _ in range(rounds):
        task.node.break_wireguard()
        delays_s.append(_time_until(ask))
    _add_delays(report, "first request after WireGuard's death", delays_s)
    speed = _run_iperf(Target(caller, task.address_by_network["vault"]))
    report.add(Row(BULK, "encrypted overlay", UNITS[BULK], [speed]))


def _time_until(condition: Callable[[], object]) -> float:
    started_at = time.monotonic()
    until(condition, WAIT_S)
    return time.monotonic() - started_at


def _add_delays(report: Report, what: str, delays_s: Sequence[float]) -> None:
    values = [1000 * delay for delay in delays_s]
    report.add(Row(what, OURS, "ms", values, {"p99": quantile(values, 0.99)}))


def measure_scale(lab: Lab, arguments: argparse.Namespace, report: Report) -> None:
    caller, _ = _start_pair(lab)
    target = Target(caller, lab.find_virtual_address("web", "front"))
    lab.create_service("everywhere", "--mode global --network front")
    callers = lab.wait_for_tasks("everywhere", 5)
    for old, count in itertools.pairwise((0, 5, arguments.services)):
        _add_sleeping_services(lab, range(old, count))
        size, name = f"{count} services", f"new-{count}"
        lab.create_service(name, "--network front")
        (task,) = lab.wait_for_tasks(name, 1)
        traffic.wait_until_balanced([Target(each, name) for each in callers], [task])
        delay_s = time.time() - _read_change_time(lab, task.id)
        report.add(Row("new service reached from all nodes", size, "ms", [1000 * delay_s]))
        report.add(Row("CPU of an idle agent", size, "%", _measure_idle_agents(lab.nodes)))
        costs = [_open_connections(target)[1] for _ in range(arguments.rounds)]
        report.add(Row(CPU, size, UNITS[CPU], costs))


def _add_sleeping_services(lab: Lab, numbers: range) -> None:
    """Start services of three containers that only sleep, so that thousands fit into memory."""
    spec = lab.client.services.get("everywhere").spec
    spec.replicated.replicas = 3
    spec.task.container.ClearField("health_check")
    spec.task.container.command[:] = ["busybox", "sleep", "1d"]
    spec.task.container.stop_signal = "SIGKILL"
    for number in numbers:
        spec.annotations.name = f"sleeper-{number}"
        lab.client.services.create(spec)
        lab.wait_for_tasks(spec.annotations.name, 3)


def _measure_idle_agents(nodes: Sequence[Node], duration_s: float = 10) -> list[float]:
    def read_cpu_s(process: Path) -> float:
        user, system = (process / "stat").read_text().rpartition(")")[2].split()[11:13]
        return (int(user) + int(system)) / TICKS_PER_S

    before = {agent: read_cpu_s(agent) for node in nodes for agent in node.find_processes(AGENT)}
    time.sleep(duration_s)
    return [100 * (read_cpu_s(agent) - used_s) / duration_s for agent, used_s in before.items()]


PARTS = {"speed": measure_speed, "delays": measure_delays, "scale": measure_scale}


def measure(arguments: argparse.Namespace, report: Report) -> None:
    current_docker.provide_programs()
    with start_lab() as lab:
        lab.swarmctl("network create -d overlay --subnet 10.8.0.0/16 front")
        PARTS[arguments.part](lab, arguments, report)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", nargs="?", choices=PARTS, default="speed")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--changes", type=int, default=200, help="how often `delays` scales")
    parser.add_argument("--services", type=int, default=500, help="how many `scale` starts")
    run_benchmark("Networks", parser, measure)


if __name__ == "__main__":
    main()
