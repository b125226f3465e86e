"""Store the sent files and folders of a Compose project as images.

swarm/model/images/file_trees.py describes the format.
"""

from __future__ import annotations

import io
import json
import tarfile
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.files.local_disk import hash_file
from swarm.client.operations.images.images import CHUNK_BYTES, find_image
from swarm.compose.files.sent_files import Listing
from swarm.compose.stack import Stack
from swarm.model.images.file_trees import TREE_LABEL, Entry, build_config, hash_tree, read_ids
from swarm.model.images.manifests import (
    CONFIG_TYPE,
    CONTAINERD_NAME,
    LAYER_TYPE,
    MANIFEST_TYPE,
    blob_name,
)
from swarm.model.images.reference import UNBUILT_ID
from swarm.model.quantities import human_size
from swarm.model.stacks.project_files import files_image_name, list_files_images
from swarm.model.text import format_count

# The entries of further layers are sent again, so that a node opens few layers for a task.
_REUSED_LAYERS_MAX = 50
# An entry takes about this much of a layer, apart from its content.
_ENTRY_BYTES = 1_000
_BLOCK_BYTES = tarfile.BLOCKSIZE

_Descriptor = dict[str, Any]


def pin_file_images(
    client: Client,
    stack: Stack,
    listing_by_path: Mapping[str, Listing],
    deployed: Iterable[api.ServiceSpec],
    on_upload: Callable[[str], object] | None,
) -> None:
    """Add its id to each image that the specs mount, and upload the images that are missing.

    `on_upload` gets a line for the user before each upload. If it is None, nothing is uploaded, and
    such an image gets UNBUILT_ID.
    """
    known = {one for spec in deployed for one in list_files_images(spec.task.container)}
    mounts = [mount for spec in stack.services for mount in spec.task.container.mounts]
    for path, listing in listing_by_path.items():
        name = files_image_name(stack.name, short := stack.short_path(path))
        if not (users := [mount for mount in mounts if mount.source == name]):
            continue
        # After a rollback, the deployed image no longer has the name.
        references = [*sorted(one for one in known if one.startswith(f"{name}@")), name]
        image_id = find_equal(client, references, listing.entries)
        if not image_id and on_upload is not None:
            image_id = _upload(client, name, short, listing, on_upload)
        for mount in users:
            mount.source = f"{name}@{image_id or UNBUILT_ID}"


def find_equal(client: Client, references: Sequence[str], entries: Sequence[Entry]) -> str:
    """Return the id of the first of these images that has exactly these entries, or ""."""
    wanted = hash_tree(entries)
    found = filter(None, (find_image(client, reference) for reference in references))
    return next((one.image.id for one in found if one.image.labels.get(TREE_LABEL) == wanted), "")


def _upload(
    client: Client, name: str, short_path: str, listing: Listing, announce: Callable[[str], object]
) -> str:
    """Send the entries that the newest image of this name lacks, and return the new image's id."""
    entries_by_layer: dict[str, list[Entry]] = {}
    layers: list[_Descriptor] = []
    with suppress(SwarmError, ValueError):  # The image may be new, lost, or of another kind.
        for layer, entries in _find_reusable(client, name, listing.entries):
            entries_by_layer[layer["digest"]] = entries
            layers.append(layer)
    reused = {entry for entries in entries_by_layer.values() for entry in entries}
    new = [entry for entry in listing.entries if entry not in reused]
    if sizes := [entry.size_bytes for entry in new if entry.size_bytes]:
        count = format_count(len(sizes), "file")
        announce(f"Uploading {count} of {short_path} ({human_size(sum(sizes), 3)})")
    with tempfile.TemporaryFile() as file:
        _write_layer(file, listing, new)
        layers.append(_describe(LAYER_TYPE, file))
        entries_by_layer[layers[-1]["digest"]] = new
        config = _encode(build_config(name, entries_by_layer))
        parts: dict[str, Any] = {"config": _describe(CONFIG_TYPE, config), "layers": layers}
        manifest = _encode({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, **parts})
        top = _describe(MANIFEST_TYPE, manifest)
        index = {"manifests": [top | {"annotations": {CONTAINERD_NAME: name}}]}
        members = {
            "oci-layout": _encode({"imageLayoutVersion": "1.0.0"}),
            "index.json": _encode(index),
            blob_name(top["digest"]): manifest,
            blob_name(parts["config"]["digest"]): config,
            blob_name(layers[-1]["digest"]): file,
        }
        chunks = (api.LoadImageRequest(data=data) for data in _stream_archive(members))
        return client.images.load(chunks).images[0].id


def _find_reusable(
    client: Client, name: str, entries: Sequence[Entry]
) -> Iterator[tuple[_Descriptor, list[Entry]]]:
    """Yield the image's layers of which at least half is still needed, with those entries."""
    client.images.fetch(name)  # An archive may leave out only the blobs that the manager has.
    old = client.images.get(name)
    entry_by_id = {entry.id: entry for entry in entries}
    layers = zip(read_ids(json.loads(old.config)).items(), old.layer_bytes, strict=True)
    for (digest, ids), size in [*layers][:_REUSED_LAYERS_MAX]:
        needed = [entry_by_id.pop(key) for key in sorted(ids) if key in entry_by_id]
        if 2 * sum(entry.size_bytes + _ENTRY_BYTES for entry in needed) >= size:
            yield {"mediaType": LAYER_TYPE, "digest": digest, "size": size}, needed


def _write_layer(target: IO[bytes], listing: Listing, entries: Sequence[Entry]) -> None:
    """Raise SwarmError if a file no longer is what its entry says."""
    with tarfile.open(fileobj=target, mode="w") as tar:
        index = _encode(entries)
        tar.addfile(_write_header("index.json", index), index)
        for number, entry in enumerate(entries):
            if not entry.size_bytes:
                continue
            path = Path(listing.locate(entry))
            with suppress(OSError), path.open("rb") as file:
                header = _write_header(str(number), file)
                # The time isn't part of the entry, because each checkout has other times.
                header.mtime = int(path.stat().st_mtime)
                tar.addfile(header, file)
                if (header.size, hash_file(str(path))) == (entry.size_bytes, entry.content):
                    continue
            raise SwarmError(f"{path} has changed, or can't be copied. Run the command again.")


def _stream_archive(file_by_name: Mapping[str, IO[bytes]]) -> Iterator[bytes]:
    for name, file in file_by_name.items():
        header = _write_header(name, file)
        yield header.tobuf()
        yield from iter(lambda file=file: file.read(CHUNK_BYTES), b"")
        yield bytes(-header.size % _BLOCK_BYTES)
    yield bytes(2 * _BLOCK_BYTES)


def _write_header(name: str, file: IO[bytes]) -> tarfile.TarInfo:
    """Return the header for a whole file, and go to the file's start."""
    header = tarfile.TarInfo(name)
    header.size = file.seek(0, io.SEEK_END)
    file.seek(0)
    return header


def _describe(media_type: str, file: Any) -> _Descriptor:
    import hashlib  # This loads OpenSSL, which most commands don't need.

    file.seek(0)
    digest = f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"
    return {"mediaType": media_type, "digest": digest, "size": file.seek(0, io.SEEK_END)}


def _encode(value: object) -> io.BytesIO:
    return io.BytesIO(json.dumps(value).encode())
