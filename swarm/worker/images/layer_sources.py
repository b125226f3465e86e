"""Remembers which of a registry's blobs are layers that this node has, so that a pull skips them.

An image only claims that a blob has a `diff_id`. So a record is made after the layer was checked,
and counts only for its own registry (docs/design/images.md).
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from pathlib import Path

from swarm.images.layout import Descriptor, Layout
from swarm.model.images.reference import parse

# The digest of a registry's blob, and that of its uncompressed contents.
Source = tuple[str, str]


def record_sources(
    layout: Layout, reference: str, layers: Sequence[Descriptor], diff_ids: Iterable[str]
) -> None:
    """Record the layers of the image `reference`, as the registry's manifest describes them."""
    folder = _folder_of(layout, reference)
    folder.mkdir(parents=True, exist_ok=True)
    for layer, diff_id in zip(layers, diff_ids, strict=True):
        names = (layout.blob_path(digest).name for digest in (layer["digest"], diff_id))
        (folder / "-".join(names)).touch()


def read_sources(layout: Layout, reference: str) -> set[Source]:
    """Return the records of the image's registry whose layers the node still has."""
    sources = map(_parse_name, _folder_of(layout, reference).glob("*"))
    pulled = layout.pulled_layer_sizes()
    return {(blob, layer) for blob, layer in sources if layer in pulled or layout.has_blob(layer)}


def prune_sources(layout: Layout) -> None:
    """Delete the records of layers that the node no longer has."""
    pulled = layout.pulled_layer_sizes()
    for path in list(layout.directory.glob("sources/*/*")):
        _, layer = _parse_name(path)
        if layer not in pulled and not layout.has_blob(layer):
            path.unlink()


def _folder_of(layout: Layout, reference: str) -> Path:
    registry = parse(reference).domain
    return layout.directory / "sources" / hashlib.sha256(registry.encode()).hexdigest()


def _parse_name(path: Path) -> Source:
    blob, _, layer = path.name.partition("-")
    return f"sha256:{blob}", f"sha256:{layer}"
