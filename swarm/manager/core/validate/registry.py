"""The addresses and tokens of the cluster's registry."""

import re
from contextlib import suppress
from ipaddress import ip_address

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.validate import objects
from swarm.manager.core.validate.errors import ErrorCode, InvalidRequest
from swarm.model.limits import REGISTRY_HOSTS_MAX, REGISTRY_TOKENS_MAX
from swarm.model.messages import copy_with
from swarm.model.networks import registry_port

# A client that runs on a manager can also reach the registry through these hosts.
LOOPBACK_HOSTS = ("localhost", "127.0.0.1")
_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_DNS_NAME = re.compile(rf"(?=.{{1,253}}$){_LABEL}(?:\.{_LABEL})*")
_TOKEN_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@-]{0,63}")
_DIGEST_BYTES = 32


def addresses(view: View) -> list[str]:
    """Return the registry's addresses as HOST:PORT.

    Hosts that a user has configured come first, then the managers' IPs, then their hostnames.
    """
    cluster = view.cluster()
    added: list[tuple[str, int]] = []
    by_ip: list[tuple[str, int]] = []
    by_name: list[tuple[str, int]] = []
    for member in view.members():
        joined = re.fullmatch(r"(.+):([0-9]{1,5})", member.join_address)
        node = view.node(member.node_id)
        if member.removed or joined is None or node is None or cluster is None:
            continue
        port = registry_port(int(joined[2]))
        added += [(host, port) for host in cluster.registry.hosts]
        by_ip.append((joined[1], port))
        by_name.append((node.description.hostname, port))
    found = [(_normal_host(host), port) for host, port in (*added, *by_ip, *by_name)]
    return list(dict.fromkeys(f"{host}:{port}" for host, port in found if host))


def without_address(view: View, image: str) -> str:
    """Remove the registry's address from an image reference. Other references are unchanged.

    The cluster stores MANAGER:PORT/app as app, so the name is the same through every manager.
    """
    address, slash, name = image.partition("/")
    if not slash or ":" not in address:
        return image
    own = addresses(view)
    own += [f"{host}:{one.rpartition(':')[2]}" for one in own for host in LOOPBACK_HOSTS]
    return name if address.lower() in own else image


def is_own(view: View, image: str) -> bool:
    """Return True if an image reference names the cluster's registry."""
    return without_address(view, image) != image


def update(
    view: View, request: api.UpdateRegistryRequest, now_ns: int, who: str
) -> api.Transaction:
    """Build a transaction that adds or removes the registry's hosts and tokens.

    Raise InvalidRequest if a host or token is invalid or unknown, if a token's name is taken, or if
    a limit is exceeded.
    """
    cluster = view.cluster()
    assert cluster is not None, "a leader has the cluster's row"
    changed = copy_with(cluster)
    _update_hosts(changed.registry, request)
    for name in request.remove_tokens:
        _remove_token(changed.registry, name)
    if request.HasField("add_token"):
        name, digest = request.add_token.name, request.add_token.digest
        token = api.RegistryToken(name=name, digest=digest, who=who, created_at_ns=now_ns)
        _add_token(changed.registry, token)
    return objects.replace(changed, who)


def _update_hosts(settings: api.RegistrySettings, request: api.UpdateRegistryRequest) -> None:
    hosts = dict.fromkeys(settings.hosts)
    for text in request.remove_hosts:
        if _normal_host(text) not in hosts:
            raise InvalidRequest(f"host {text[:64]} not found", ErrorCode.NOT_FOUND)
        del hosts[_normal_host(text)]
    for text in request.add_hosts:
        if not _normal_host(text):
            raise InvalidRequest(
                f"Invalid host {text[:64]!r}. Give a DNS name or an IP address, without a port."
            )
        hosts[_normal_host(text)] = None
    if len(hosts) > REGISTRY_HOSTS_MAX:
        raise InvalidRequest(f"the registry can have at most {REGISTRY_HOSTS_MAX} added hosts")
    settings.hosts[:] = hosts


def _remove_token(settings: api.RegistrySettings, name: str) -> None:
    token = next((token for token in settings.tokens if token.name == name), None)
    if token is None:
        raise InvalidRequest(f"token {name[:64]} not found", ErrorCode.NOT_FOUND)
    settings.tokens.remove(token)


def _add_token(settings: api.RegistrySettings, token: api.RegistryToken) -> None:
    if not _TOKEN_NAME.fullmatch(token.name):
        raise InvalidRequest(
            f"Invalid token name {token.name[:64]!r}. Use 1 to 64 letters, digits or one of "
            "_.@- and start with a letter or digit."
        )
    if len(token.digest) != _DIGEST_BYTES:
        raise InvalidRequest("a token's digest must be a SHA-256 digest")
    if any(other.name == token.name for other in settings.tokens):
        raise InvalidRequest(
            f"token {token.name} already exists. Replace it with --rotate.",
            ErrorCode.ALREADY_EXISTS,
        )
    if len(settings.tokens) >= REGISTRY_TOKENS_MAX:
        raise InvalidRequest(f"the registry can have at most {REGISTRY_TOKENS_MAX} tokens")
    settings.tokens.append(token)


def _normal_host(text: str) -> str:
    """Normalize a host for use in an image reference. Return "" if it isn't a DNS name or an IP."""
    with suppress(ValueError):
        if "%" not in text:
            ip = ip_address(text.strip("[]"))
            return f"[{ip}]" if ":" in text else str(ip)
    return text.lower() if _DNS_NAME.fullmatch(text.lower()) else ""
