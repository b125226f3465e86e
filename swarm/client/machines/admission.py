"""Decides whether machines can become nodes, and which roles and ports they get."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from swarm import api
from swarm.client.machines.survey import Port, Survey
from swarm.client.machines.upgrades import is_up, name_of
from swarm.model.calls.rejections import FOREIGN_MACHINE
from swarm.model.networks.networks import agent_port, node_port_of
from swarm.model.quantities import bytes_size
from swarm.model.quoting import quote_operand
from swarm.model.time.durations import NS_PER_SECOND, human_duration
from swarm.security.certificates import BACKDATE

_MANAGERS = 3
_FREE_BYTES_MIN = 1 << 30  # the packages take about half of this
# One clock may be this far ahead, and another this far behind.
_CLOCK_LEAD_S_MAX = BACKDATE.total_seconds() / 2


def choose_roles(count: int) -> list[str]:
    """Return the roles in a new cluster. Two managers would fail more often than one."""
    managers = _MANAGERS if count >= _MANAGERS else 1
    return ["manager"] * managers + ["worker"] * (count - managers)


def warn_of_two_managers(nodes: Sequence[api.NodeView]) -> Iterator[str]:
    """Yield a warning if the cluster has two managers, as after replacing one with a worker."""
    if sum(view.node.spec.role == api.NODE_ROLE_MANAGER for view in nodes) == 2:
        workers = (v for v in nodes if v.node.spec.role != api.NODE_ROLE_MANAGER and is_up(v))
        promotions = (f"promote {quote_operand(name_of(view))}" for view in workers)
        third = next(promotions, "add --role manager ssh://USER@HOST")
        yield (
            "The cluster has two managers. If one fails, nothing can be changed and no task is "
            f"replaced. Get a third with `swarmctl node {third}`."
        )


def list_tcp_ports(role: str, join_port: int) -> list[Port]:
    """Return the TCP ports of a node that all other nodes must reach."""
    numbers = [join_port, node_port_of(join_port)] if role == "manager" else []
    return [Port("tcp", number) for number in (*numbers, agent_port(join_port))]


def check_system(survey: Survey) -> Iterator[str]:
    """Yield the reasons why swarm can't be installed on a machine."""
    if not survey.is_linux:
        yield f"It runs {survey.system}, but a node needs Linux."
        return
    if not survey.has_python:
        yield f"Its {survey.system} has no usable Python. Install Python 3.11 or later."
    if survey.free_bytes < _FREE_BYTES_MIN:
        yield (
            f"Only {bytes_size(survey.free_bytes)} of disk space is free. Free at least "
            f"{bytes_size(_FREE_BYTES_MIN)} in /opt and /var/lib."
        )


def check_newcomer(
    survey: Survey, ports: Sequence[Port], nodes: Sequence[api.Node]
) -> Iterator[str]:
    """Yield the reasons why a machine that is in no cluster can't join `nodes`."""
    yield from check_system(survey)
    # A foreign machine never connects. So if its node is ready, it is a clone for certain.
    if survey.original_id and not any(
        n.id == survey.original_id and n.status.state == api.NODE_STATE_READY for n in nodes
    ):
        yield FOREIGN_MACHINE
        return
    if abs(survey.clock_lead_s) > _CLOCK_LEAD_S_MAX:
        difference = human_duration(round(abs(survey.clock_lead_s)) * NS_PER_SECOND).lower()
        yield (
            f"Its clock is {difference} {'ahead of' if survey.clock_lead_s > 0 else 'behind'} "
            "yours, so certificates would be invalid. Set it with `timedatectl set-ntp true`."
        )
    for port in sorted(survey.used_ports.intersection(ports)):
        flag = "--listen-addr 0.0.0.0:5000" if port.protocol == "tcp" else "`init --data-path-port`"
        yield f"Another program uses {port}. Stop it, or choose other ports with {flag}."
    # A node without a runtime is left over from a join that broke off. The next join reuses it.
    if any(
        n.description.hostname == survey.hostname and n.description.engine.runtime for n in nodes
    ):
        yield (
            f"The cluster already has a node with the hostname {survey.hostname}. Rename this "
            "machine, or remove that node with "
            f"`swarmctl node rm {quote_operand(survey.hostname)}`."
        )


def check_member(survey: Survey, cluster_id: str, node_ids: Sequence[str]) -> Iterator[str]:
    """Yield the reasons why a machine that has joined before isn't a node of this cluster."""
    if survey.cluster_id != cluster_id:
        yield (
            "It belongs to another cluster. To grow that one, use `swarmctl node add`. To reuse "
            "the machine, first remove it from that cluster, and run `swarmctl leave` on it."
        )
    elif survey.node_id not in node_ids:
        yield "It was removed from the cluster. Run `swarmctl leave --force` on it."
    elif survey.is_broken:
        yield "Its swarmd can't start. Repair it with `swarmctl cluster upgrade`."
    elif not survey.is_running:
        yield "It has joined, but its swarmd doesn't run. Run `systemctl start swarmd` there."


def find_twins(survey_by_name: Mapping[str, Survey]) -> Iterator[str]:
    """Yield a problem for each machine that is named twice, or has another one's hostname."""
    name_by_identity: dict[str, str] = {}
    name_by_hostname: dict[str, str] = {}
    for name, survey in survey_by_name.items():
        if (first := name_by_identity.setdefault(survey.identity, name)) != name:
            yield f"{first} and {name} are the same machine. Name it once."
        elif (first := name_by_hostname.setdefault(survey.hostname, name)) != name:
            yield (
                f"{first} and {name} both have the hostname {survey.hostname}. Change one with "
                "`hostnamectl set-hostname NAME`."
            )
