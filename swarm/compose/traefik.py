"""Read a service's `x-domains`, and recommend a label to people who write Traefik's labels."""

from collections.abc import Iterable, Mapping
from contextlib import suppress

from swarm import api
from swarm.compose.errors import ComposeError, Place
from swarm.compose.fields import Fields
from swarm.compose.project import Note
from swarm.compose.tree import as_listing, as_text, at_path
from swarm.model.messages import copy_with
from swarm.model.networks.ports import parse_port_range, uses_traefik
from swarm.model.traefik import short_form
from swarm.model.traefik.domains import PUBLIC_NETWORK

DOMAINS_KEY = "x-domains"


def apply_domains(spec: api.ServiceSpec, fields: Fields) -> dict[str, Place]:
    """Add `x-domains` to a finished spec, and return each domain's place. Raise ComposeError.

    A domain's last entry wins, so that an override file can change its port.
    """
    path = fields.path_of(DOMAINS_KEY)
    if misplaced := at_path(fields.node, ("deploy", DOMAINS_KEY)):
        raise ComposeError(misplaced.place, f"{DOMAINS_KEY} is under deploy. Move it to {path}.")
    target_by_domain: dict[str, short_form.Target] = {}
    place_by_domain: dict[str, Place] = {}
    for item in as_listing(fields.node.get(DOMAINS_KEY), path):
        text = as_text(item, f"Each entry of {path}")
        try:
            domain, target = short_form.parse_entry(text)
            target = target or short_form.choose_port(spec, domain, _list_exposed(fields))
        except ValueError as error:
            raise ComposeError(item.place, f'{path} has "{text}". {error}') from None
        target_by_domain[domain], place_by_domain[domain] = target, item.place
    try:
        short_form.add_domains(spec, target_by_domain)
    except ValueError as error:
        raise fields.error(DOMAINS_KEY, f"can't be used. {error}") from None
    return place_by_domain


def _list_exposed(fields: Fields) -> list[int]:
    """Return the TCP ports in `expose`. Two ports stand for a whole range."""
    texts = Fields(fields.node, fields.path).text_list("expose")
    return [port for text in texts for port in parse_port_range(text.removesuffix("/tcp"))[:2]]


def check_unique_domains(
    specs: Iterable[api.ServiceSpec], domains: Mapping[str, Mapping[str, Place]]
) -> None:
    """Raise ComposeError if two services want all requests to a domain, as after `extends`."""
    owner_by_domain: dict[str, str] = {}
    for spec in specs:
        name = spec.annotations.name
        for domain, place in domains[name].items():
            is_plain = short_form.has_plain_rule(spec, domain)
            if is_plain and (owner := owner_by_domain.setdefault(domain, name)) != name:
                raise ComposeError(
                    place,
                    f"The services {owner} and {name} both have {domain}. Remove it from one. If "
                    f"a service inherits it, write `{DOMAINS_KEY}: !reset []` there.",
                )


def split_domains(spec: api.ServiceSpec) -> tuple[api.ServiceSpec, list[str]]:
    """Return a spec without its domains, and the entries of `x-domains` that restore them."""
    target_by_domain, bare = short_form.read_entries(spec), copy_with(spec)
    short_form.remove_domains(bare)
    restored = copy_with(bare)
    with suppress(ValueError):
        short_form.add_domains(restored, target_by_domain)
        if target_by_domain and restored == spec:
            del bare.task.networks[:]
            bare.task.networks.extend(
                one
                for one in spec.task.networks
                if one.network_name != PUBLIC_NETWORK or one.aliases
            )
            return bare, [short_form.format_entry(*entry) for entry in target_by_domain.items()]
    return spec, []


def recommend_lbswarm(spec: api.ServiceSpec, fields: Fields) -> list[Note]:
    """Return a warning if Traefik would send requests to tasks that have stopped."""
    label = short_form.find_missing_lbswarm(spec)
    if not (label and uses_traefik(spec.annotations.labels)):
        return []
    text = (
        f"lacks the label {label}=true. Add it, or some requests through Traefik will fail during "
        "updates."
    )
    return [fields.note("deploy", text)]
