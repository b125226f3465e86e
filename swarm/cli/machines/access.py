"""Gives the user a context for the cluster that `init ssh://…` has created."""

from __future__ import annotations

import getpass
import re
from collections.abc import Mapping
from contextlib import suppress
from itertools import count

from swarm import api
from swarm.cli.cluster.context import save_context, use_context
from swarm.cli.framework.session import Session
from swarm.client import Client, InvalidTokenError, SwarmError, contexts
from swarm.client.endpoints import TUNNEL_TARGET, parse_endpoints
from swarm.client.machines.machine import Machine
from swarm.client.tokens import cluster_id_of, read_token
from swarm.model.networks.networks import join_host_port, node_port_of

_DIRECT_TIMEOUT_S = 5.0


def enter_cluster(session: Session, manager: Machine) -> None:
    """Switch to an admin's context for this manager's cluster. Create it if there is none."""
    environment = session.environment
    context = _find_context(environment, manager.survey.cluster_id)
    if context is None:
        token = manager.create_admin(_choose_user_name())
        name = _choose_context_name(environment, manager.name)
        context = contexts.Context(name, "", (), token)
    if _reaches_directly(read_token(context.token, manager.name)):
        hosts = [host for host in context.hosts if not host.startswith("ssh://")]
    else:
        hosts = context.hosts or [_tunnel_to(manager)]
    save_context(environment, context._replace(hosts=tuple(hosts)))
    use_context(environment, context.name)
    session.hosts, session.context = (), context.name


def remember_manager(session: Session, manager: Machine) -> None:
    """Add a manager to the context, if it uses SSH. Other contexts learn of it by themselves."""
    name = contexts.choose_name(session.environment, session.hosts, session.context)
    if name != contexts.DEFAULT and any(one.ssh for one in session.client.endpoints):
        context = contexts.load(session.environment, name)
        hosts = dict.fromkeys([*context.hosts, _tunnel_to(manager)])
        save_context(session.environment, context._replace(hosts=tuple(hosts)))


def _find_context(environment: Mapping[str, str], cluster_id: str) -> contexts.Context | None:
    for name in contexts.list_names(environment):
        with suppress(SwarmError):
            context = contexts.load(environment, name)
            is_ours = cluster_id_of(read_token(context.token, name)) == cluster_id
            if is_ours and _may_be_admin(environment, name):
                return context
    return None


def _may_be_admin(environment: Mapping[str, str], context_name: str) -> bool:
    try:
        with Client.from_env(environment, context=context_name) as client:
            return client.users.get_caller().user.spec.role == api.USER_ROLE_ADMIN
    except SwarmError as error:
        return not isinstance(error, InvalidTokenError)


def _reaches_directly(credentials: api.Credentials) -> bool:
    endpoints = parse_endpoints(credentials.manager_addresses)
    with suppress(SwarmError), Client(endpoints, credentials) as client:
        client.daemon.info(deadline_s=_DIRECT_TIMEOUT_S)
        return True
    return False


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
