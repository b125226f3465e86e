"""Keeps the context of a cluster that was set up through SSH.

It uses tunnels if sshd allows them, so a firewall may close all other ports at any time.
"""

from __future__ import annotations

import getpass
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import count

from swarm import api
from swarm.cli.cluster.context import save_context, use_context
from swarm.cli.framework.errors import print_warnings
from swarm.cli.framework.session import Session
from swarm.cli.machines.fleet import Fleet
from swarm.client import Client, InvalidTokenError, SwarmError, contexts
from swarm.client.endpoints import TUNNEL_TARGET, Endpoint, parse_endpoints, parse_ssh_address
from swarm.client.machines.machine import SSH_LABEL, Machine
from swarm.client.machines.upgrades import name_of
from swarm.client.tokens import cluster_id_of, is_ending, read_token, user_name_of
from swarm.model.networks.networks import join_host_port, node_port_of


def enter_cluster(session: Session, manager: Machine) -> None:
    """Switch to an admin's context for this manager's cluster, with a token that lasts.

    Create the context if there is none.
    """
    environment = session.environment
    context = _find_context(session, manager)
    if context is None:
        token = manager.create_admin(_choose_user_name())
        name = _choose_context_name(environment, manager.name)
        context = contexts.Context(name, "", (), token)
    elif is_ending(old := read_token(context.token, context.name)):
        context = context._replace(token=manager.create_admin(user_name_of(old)))
    tunnel, credentials = _tunnel_to(manager), read_token(context.token, manager.name)
    try:
        with Client(parse_endpoints([tunnel]), credentials) as client:
            client.daemon.info()
    except SwarmError as error:
        print_warnings([f"{error.message} Without a tunnel, your laptop needs the managers' port."])
    else:
        others = (one.name for one in parse_endpoints(context.hosts) if one.ssh)
        context = context._replace(hosts=tuple(dict.fromkeys([tunnel, *others])))
    save_context(environment, context)
    use_context(environment, context.name)
    session.hosts, session.context = (), context.name


def follow_managers(session: Session, machines: Iterable[Machine] = ()) -> None:
    """Give an SSH context a tunnel to each manager. A direct context finds new managers by itself.

    The caller has already surveyed `machines`, so they need no second login.
    """
    context = _load_context(session)
    known = [one for one in parse_endpoints(context.hosts) if one.ssh] if context else []
    if context is None or not known:
        return
    tunnels, missing = _find_tunnels(session, machines, known)
    print_warnings(
        f"Your context may have no tunnel to the manager {name}. To add one, run "
        "`swarmctl node add --role manager ssh://USER@HOST` with its address."
        for name in missing
    )
    # Another host is a former manager, unless it is the user's own way to a missing one.
    kept = [host for host in context.hosts if host in tunnels or missing]
    hosts = dict.fromkeys([*kept, *tunnels])
    save_context(session.environment, context._replace(hosts=tuple(hosts)))


def _load_context(session: Session) -> contexts.Context | None:
    name = contexts.choose_name(session.environment, session.hosts, session.context)
    return None if name == contexts.DEFAULT else contexts.load(session.environment, name)


def _find_tunnels(
    session: Session, machines: Iterable[Machine], known: Iterable[Endpoint]
) -> tuple[list[str], list[str]]:
    """Return the tunnels to the managers, and the names of the managers that have none."""
    tunnel_by_node_id = {one.survey.node_id: _tunnel_to(one) for one in machines}
    # The user may have another login than the one in a node's label.
    tunnel_by_server = {(one.ssh.host, one.ssh.port): one.name for one in known if one.ssh}
    managers = [v for v in session.client.nodes.list() if v.node.spec.role == api.NODE_ROLE_MANAGER]
    for node in (view.node for view in managers if view.node.id not in tunnel_by_node_id):
        with suppress(SwarmError):
            address = parse_ssh_address(node.spec.annotations.labels.get(SSH_LABEL, ""))
            if tunnel := tunnel_by_server.get((address.host, address.port)):
                tunnel_by_node_id[node.id] = tunnel
            else:
                for machine in Fleet().survey([address])[0]:
                    tunnel_by_node_id[machine.survey.node_id] = _tunnel_to(machine)
    return (
        [tunnel_by_node_id[view.node.id] for view in managers if view.node.id in tunnel_by_node_id],
        [name_of(view) for view in managers if view.node.id not in tunnel_by_node_id],
    )


def _find_context(session: Session, manager: Machine) -> contexts.Context | None:
    """Return an admin's context for the cluster. The chosen one may have an expired token."""
    environment = session.environment
    chosen = contexts.choose_name(environment, session.hosts, session.context)
    for name in sorted(contexts.list_names(environment), key=lambda name: name != chosen):
        with suppress(SwarmError):
            context = contexts.load(environment, name)
            token = read_token(context.token, name)
            if cluster_id_of(token) == manager.survey.cluster_id and (
                (name == chosen and is_ending(token))
                or _may_be_admin(environment, name, _tunnel_to(manager))
            ):
                return context
    return None


def _may_be_admin(environment: Mapping[str, str], context_name: str, tunnel: str) -> bool:
    try:
        with Client.from_env(environment, hosts=[tunnel], context=context_name) as client:
            return client.users.get_caller().user.spec.role == api.USER_ROLE_ADMIN
    except SwarmError as error:
        return not isinstance(error, InvalidTokenError)


def _tunnel_to(manager: Machine) -> str:
    survey = manager.survey
    host = survey.node_address if survey.listen_host else "127.0.0.1"
    target = join_host_port(host, node_port_of(survey.join_port))
    return f"{manager.address}/{target}".removesuffix(f"/{TUNNEL_TARGET}")


def _choose_user_name() -> str:
    with suppress(KeyError, OSError):
        if (name := _simplify(getpass.getuser())) not in ("", "root"):
            return name
    return "admin"


def _choose_context_name(environment: Mapping[str, str], hostname: str) -> str:
    taken = {contexts.DEFAULT, *contexts.list_names(environment)}
    stem = _simplify(hostname) or "swarm"
    names = (f"{stem}-{number}" if number > 1 else stem for number in count(1))
    return next(n for n in names if n not in taken and re.fullmatch(contexts.NAME_PATTERN, n))


def _simplify(name: str) -> str:
    return re.sub(r"[^A-Za-z0-9_.-]", "-", name).lstrip("_.-")[:60]
