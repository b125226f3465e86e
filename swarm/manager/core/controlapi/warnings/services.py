"""Collect the warnings for services that are created, updated or deployed."""

from collections.abc import Collection, Iterable, Sequence

from swarm import api
from swarm.manager.core.controlapi.data.backup_targets import warn_of_idle_labels
from swarm.manager.core.controlapi.networks import domains
from swarm.manager.core.controlapi.networks.certificates import warn_of_wildcards
from swarm.manager.core.controlapi.services import node_support
from swarm.manager.core.controlapi.warnings import one_machine
from swarm.manager.core.controlapi.warnings.docker_socket import warn_of_worker_socket
from swarm.manager.core.controlapi.warnings.settings import warnings_about
from swarm.manager.core.controlapi.warnings.shared_names import warn_of_shared_names
from swarm.manager.core.store import View
from swarm.model.networks.ports import list_open_ports
from swarm.model.networks.proxy import PROXY_SERVICE
from swarm.model.text import name_all


def find_warnings(view: View, spec: api.ServiceSpec) -> list[str]:
    """Return the warnings for a user who creates or updates a service with this spec."""
    return [
        *_list_own_warnings(view, spec),
        *warn_of_shared_names(view, [spec]),
        *one_machine.warn_of_missing_docker(view, [spec]),
    ]


def find_warnings_of_all(view: View, specs: Sequence[api.ServiceSpec]) -> list[str]:
    """Return the warnings for services that are deployed together. Each appears once."""
    names_by_text: dict[str, list[str]] = {}
    for spec in specs:
        for text in dict.fromkeys(_list_own_warnings(view, spec)):
            names_by_text.setdefault(text, []).append(spec.annotations.name)
    return [
        *(f"{name_all('service', names)}: {text}" for text, names in names_by_text.items()),
        *one_machine.warn_of_missing_docker(view, specs),
        *warn_of_shared_names(view, specs),
    ]


def name_open_ports(services: Iterable[api.Service], of_proxy: Collection[str] = ()) -> list[str]:
    """Return a text such as "6379, 53/udp (shop_cache)" for each service that strangers can reach.

    The proxy's ports in `of_proxy` are left out.
    """
    found: list[str] = []
    for row in sorted(services, key=lambda row: row.name):
        ports = row.port_change.new_ports if row.HasField("port_change") else row.ports
        expected = of_proxy if row.name == PROXY_SERVICE else ()
        if names := [name for name in list_open_ports(ports) if name not in expected]:
            found.append(f"{', '.join(names)} ({row.name})")
    return found


def warn_of_open_ports(services: Iterable[api.Service]) -> list[str]:
    """Return one line with the ports that strangers can reach, except those of the add-on https."""
    found = name_open_ports(services, of_proxy=("80", "443"))
    text = (
        f"Open to everybody, even behind a firewall such as ufw: {', '.join(found)}. "
        "If a port is private, remove it or publish it as 127.0.0.1:PORT:PORT. "
        "Services on one network and sites with a domain need no published port."
    )
    return [text] if found else []


def _list_own_warnings(view: View, spec: api.ServiceSpec) -> list[str]:
    return [
        *warnings_about(spec),
        *node_support.warn_of_waiting(view, spec),
        *node_support.warn_of_unrouted_ports(view, spec),
        *warn_of_idle_labels(view, spec),
        *one_machine.warn_of_host_gateway(view, spec),
        *warn_of_worker_socket(view, spec),
        *domains.warn_of_labels(view, spec),
        *warn_of_wildcards(view, spec),
    ]
