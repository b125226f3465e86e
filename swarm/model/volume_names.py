"""Find the specs that mount a volume, even if they name it with a template."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from swarm import api
from swarm.model.volumes import is_named_volume

# An unclosed placeholder extends to the end. Otherwise the search would restart at every "{{".
_PLACEHOLDER = re.compile(r"\{\{.*?(?:\}\}|\Z)", re.DOTALL)


class VolumeNames:
    """The volume names that services mount. A template placeholder in a name matches any text."""

    def __init__(self, specs: Iterable[api.ServiceSpec | None]) -> None:
        self._positions_by_source: defaultdict[str, set[int]] = defaultdict(set)
        for position, spec in enumerate(specs):
            for mount in spec.task.container.mounts if spec is not None else ():
                if is_named_volume(mount):
                    self._positions_by_source[mount.source].add(position)
        self._parts = {
            source: _literal_parts(source) for source in self._positions_by_source if "{{" in source
        }
        # A name is compared only with the templates that begin and end as it does.
        self._templates_by_ends: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
        for source, parts in self._parts.items():
            self._templates_by_ends[parts[0], parts[-1]].append(source)
        self._end_lengths = {(len(first), len(last)) for first, last in self._templates_by_ends}

    def __contains__(self, name: str) -> bool:
        return any(self._matching_sources(name))

    def find_specs(self, name: str) -> list[int]:
        """Return the positions of the specs that mount the volume, in ascending order."""
        sources = self._matching_sources(name)
        return sorted({at for source in sources for at in self._positions_by_source[source]})

    def _matching_sources(self, name: str) -> Iterator[str]:
        if name in self._positions_by_source:
            yield name
        for first, last in self._end_lengths:
            for source in self._templates_by_ends.get((name[:first], name[len(name) - last :]), ()):
                if _has_parts(name, self._parts[source]):
                    yield source


def _literal_parts(template: str) -> list[str]:
    """Return the texts around a template's placeholders. Only the first and last can be empty."""
    first, *middle, last = _PLACEHOLDER.split(template)
    return [first, *filter(None, middle), last]


def _has_parts(name: str, parts: Sequence[str]) -> bool:
    """Return True if the name consists of these parts in order, with any text between them.

    A regular expression would need exponential time for a template with many placeholders.
    """
    start, end = len(parts[0]), len(name) - len(parts[-1])
    if start > end or not name.startswith(parts[0]) or not name.endswith(parts[-1]):
        return False
    for number in range(1, len(parts) - 1):
        found_at = name.find(parts[number], start, end)
        if found_at < 0:
            return False
        start = found_at + len(parts[number])
    return True
