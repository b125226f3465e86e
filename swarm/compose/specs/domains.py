"""Read and write a service's `x-domains` (docs/reference/compose.md)."""

import base64
import hashlib
from collections.abc import Mapping
from difflib import get_close_matches
from typing import Any

import bcrypt

from swarm import api
from swarm.compose import tree
from swarm.compose.errors import ComposeError, Place
from swarm.compose.project import Note
from swarm.compose.specs.fields import Fields
from swarm.model.docker.enum_names import DOMAIN_PROTOCOL
from swarm.model.networks import domains, proxy
from swarm.model.networks.ports import parse_port_range

DOMAINS_KEY = "x-domains"

_KEYS = (
    "name", "path", "strip_path", "port", "redirect", "protocol", "passwords", "allow",
    "middlewares", "open",
)  # fmt: skip
_SWITCHES = ("strip_path", "open")
# Other tools have keys such as x-dockge and x-domain-name, which must stay below this similarity.
_MISSPELLING_SIMILARITY_MIN = 0.82
# The proxy checks the password of every request. This is the default of `htpasswd`, and takes 2 ms.
_BCRYPT_COST = 5
_BCRYPT_BYTES_MAX = 72
_HASH_PREFIXES = ("$2a$", "$2b$", "$2y$", "$apr1$", "{SHA}")


def apply_domains(spec: api.ServiceSpec, fields: Fields) -> dict[str, Place]:
    """Add `x-domains` to a finished spec, and return each entry's place. Raise ComposeError.

    A later entry for a name and a path changes only the keys that it has, so an override file drops
    no password.
    """
    _check_spelling(fields)
    path, domain_by_name = fields.path_of(DOMAINS_KEY), dict[str, api.Domain]()
    place_by_name: dict[str, Place] = {}
    for item in tree.as_listing(fields.node.get(DOMAINS_KEY), path):
        entry = _read_entry(item, path)
        domain = domain_by_name.setdefault(domains.location_of(entry), api.Domain())
        if entry.port or entry.redirect:
            domain.port, domain.redirect = 0, ""
        switches = item.entries.keys() & _SWITCHES if isinstance(item, tree.Mapping) else ()
        for key in (*(field.name for field, _ in entry.ListFields()), *switches):
            domain.ClearField(key)  # type: ignore[arg-type]
        domain.MergeFrom(entry)
        place_by_name[domains.location_of(entry)] = item.place
    for name, domain in sorted(domain_by_name.items()):
        try:
            if not (domain.port or domain.redirect):
                domain.port = domains.choose_port(spec, name, _list_exposed(fields))
        except ValueError as error:
            raise ComposeError(place_by_name[name], f'{path} has "{name}". {error}') from None
        spec.domains.append(domain)
    try:
        domains.check_domains(spec)
    except ValueError as error:
        raise fields.error(DOMAINS_KEY, f"can't be used. {error}") from None
    return place_by_name


def _check_spelling(fields: Fields) -> None:
    """Raise ComposeError for a key that was probably meant to be the service's `x-domains`.

    Compose ignores every key that begins with x-, so the site would vanish without a word.
    """
    path = fields.path_of(DOMAINS_KEY)
    deploy = tree.as_mapping(fields.node.get("deploy"), fields.path_of("deploy"))
    for key in filter(_looks_like_key, deploy.entries):
        raise ComposeError(deploy.place_of(key), f"{key} is under deploy. Move it to {path}.")
    for key in filter(_looks_like_key, fields.node.entries.keys() - {DOMAINS_KEY}):
        raise fields.error(key, f"is unknown. Did you mean {DOMAINS_KEY}?")


def _looks_like_key(key: str) -> bool:
    return bool(get_close_matches(key.lower(), [DOMAINS_KEY], cutoff=_MISSPELLING_SIMILARITY_MIN))


def _read_entry(item: tree.Node, path: str) -> api.Domain:
    fields = Fields(item, path) if isinstance(item, tree.Mapping) else None
    if fields is not None:
        _check_keys(fields)
    text = tree.as_text(item, f"Each entry of {path}") if fields is None else fields.text("name")
    try:
        domain = domains.parse_domain(text)
        if fields is not None:
            _read_options(fields, domain)
    except ValueError as error:
        raise ComposeError(item.place, f'{path} has "{text}". {error}') from None
    return domain


def _check_keys(fields: Fields) -> None:
    for key, node in fields.node.entries.items():
        if key not in _KEYS:
            near = get_close_matches(key, _KEYS, 1)
            advice = f"Did you mean {near[0]}?" if near else f"Use {', '.join(_KEYS)}."
            if domains.is_domain_or_wildcard(key):
                advice = "Remove the space after its colon."
            raise fields.error(key, f"is unknown. {advice}")
        # An unset variable must not lift a protection.
        if not (value := tree.to_plain(node)) and not (value is False and key in _SWITCHES):
            raise fields.error(key, "is empty. Give it a value, or remove it.")


def _read_options(fields: Fields, domain: api.Domain) -> None:
    if (path := domains.parse_path(fields.text("path"))) and domain.path:
        raise ValueError("Write the path either in `name` or in `path`.")
    domain.path = domain.path or path
    domain.strip_path, domain.open = (bool(fields.boolean(key)) for key in _SWITCHES)
    domain.port = fields.integer("port", 1, 65535) or domain.port
    domain.redirect = domains.normalize_name(fields.text("redirect")) or domain.redirect
    domain.protocol = fields.enum_value("protocol", DOMAIN_PROTOCOL)
    for user, node in tree.as_mapping(fields.pop_node("passwords"), "passwords").entries.items():
        # YAML reads 0123 as 83. Without a space after its colon, the name contains the password.
        if not isinstance(password := tree.to_plain(node), str):
            raise ValueError('Write each password as USER: "PASSWORD".')
        domain.passwords[user] = _hash_password(domain.name, user, password)
    domain.allow.extend(map(domains.normalize_subnet, fields.text_list("allow")))
    domain.middlewares.extend(fields.text_list("middlewares"))


def _hash_password(name: str, user: str, password: str) -> str:
    """Return a hash as it is, and hash a password. Raise a ValueError that quotes neither."""
    if domains.PASSWORD_HASH.fullmatch(password):
        return password
    if password.partition(":")[2].startswith(_HASH_PREFIXES):
        raise ValueError(f"The hash of {user} begins with a name. Remove that and its colon.")
    if password.startswith(_HASH_PREFIXES):
        raise ValueError(f"The hash of {user} is damaged or too costly. Write each $ as $$.")
    if not password:
        raise ValueError(f"The password of {user} is empty. Check that its variable is set.")
    if len(password.encode()) > _BCRYPT_BYTES_MAX:
        raise ValueError(f"The password of {user} has over {_BCRYPT_BYTES_MAX} bytes.")
    # With a random salt, each deployment would change the service. The 22nd character of a salt
    # holds only two bits, which a dot sets to 0.
    digest = hashlib.sha256(f"{name}\0{user}".encode()).digest()
    salt = b"$2b$%02d$%s." % (_BCRYPT_COST, base64.b64encode(digest, b"./")[:21])
    return bcrypt.hashpw(password.encode(), salt).decode()


def _list_exposed(fields: Fields) -> list[int]:
    """Return the TCP ports in `expose`. Two ports stand for a whole range."""
    texts = Fields(fields.node, fields.path).text_list("expose")
    return [port for text in texts for port in parse_port_range(text.removesuffix("/tcp"))[:2]]


def check_unique_domains(places_by_service: Mapping[str, Mapping[str, Place]]) -> None:
    """Raise ComposeError if two services have the same domain, as after `extends`."""
    owner_by_name: dict[str, str] = {}
    for service, place_by_name in places_by_service.items():
        for name, place in place_by_name.items():
            if (owner := owner_by_name.setdefault(name, service)) != service:
                raise ComposeError(
                    place,
                    f"The services {owner} and {service} both have {name}. Remove it from one. If "
                    f"a service inherits it, write `{DOMAINS_KEY}: !reset []` there.",
                )


def write_domain(domain: api.Domain) -> str | dict[str, Any]:
    """Return the entry of `x-domains` that gives this domain. Passwords stay hashed."""
    options = {
        "strip_path": domain.strip_path,
        "protocol": domain.protocol and DOMAIN_PROTOCOL.name_of(domain.protocol),
        "passwords": dict(sorted(domain.passwords.items())),
        "allow": list(domain.allow),
        "middlewares": list(domain.middlewares),
        "open": domain.open,
    }
    if not any(options.values()):
        return domains.format_domain(domain)
    target = {"port": domain.port, "redirect": domain.redirect}
    keys = {"name": domain.name, "path": domain.path} | target | options
    return {key: value for key, value in keys.items() if value}


def recommend_lbswarm(spec: api.ServiceSpec, fields: Fields) -> list[Note]:
    """Return a warning if hand-written labels send requests to tasks that have stopped.

    Sticky sessions need the tasks' addresses, and a service in the mode dnsrr has no other.
    """
    keys = [key.lower() for key in spec.annotations.labels]
    if (
        not (proxy.is_enabled(spec.annotations.labels) and any(".routers." in key for key in keys))
        or spec.endpoint.mode == api.ENDPOINT_MODE_DNSRR
        or any(key.endswith(".lbswarm") or ".loadbalancer.sticky" in key for key in keys)
    ):
        return []
    # Traefik 3 ignores a service that mixes the older traefik.docker labels with traefik.swarm.
    provider = "docker" if any(key.startswith("traefik.docker.") for key in keys) else "swarm"
    text = (
        f"lacks the label traefik.{provider}.lbswarm=true. Add it, or some requests through "
        "Traefik will fail during updates."
    )
    return [fields.note("deploy", text)]
