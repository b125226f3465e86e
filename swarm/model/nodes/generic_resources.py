"""Parse generic resources such as GPUs, written as KIND=COUNT or KIND=NAME."""

from collections.abc import Iterable

from swarm import api


def parse_generic_resources(texts: Iterable[str]) -> list[api.GenericResource]:
    """Parse a node's comma-separated generic resources, or raise ValueError."""
    names: dict[str, list[str]] = {}
    for text in texts:
        for term in text.split(","):
            kind, _, value = (part.strip() for part in term.partition("="))
            if not kind or not value:
                raise ValueError(
                    f"invalid generic resource '{term}'. Write KIND=COUNT or KIND=NAME."
                )
            names.setdefault(kind, []).append(value)
    return [_build_resource(kind, values) for kind, values in names.items()]


def parse_reservation(text: str) -> api.GenericResource:
    """Parse a task's reservation of the form KIND=COUNT, or raise ValueError."""
    kind, _, value = (part.strip() for part in text.partition("="))
    if not kind or not value.isdecimal() or int(value) == 0:
        raise ValueError(f"invalid generic resource '{text}'. Write KIND=COUNT, such as gpu=2.")
    return api.GenericResource(kind=kind, count=int(value))


def _build_resource(kind: str, values: list[str]) -> api.GenericResource:
    counts = [value for value in values if value.lstrip("-").isdecimal()]
    if not counts:
        return api.GenericResource(kind=kind, names=dict.fromkeys(values))
    if len(values) > 1:
        raise ValueError(f"generic resource '{kind}': use either one count or a list of names")
    if int(values[0]) < 0:
        raise ValueError(f"generic resource '{kind}={values[0]}': the count can't be negative")
    return api.GenericResource(kind=kind, count=int(values[0]))
