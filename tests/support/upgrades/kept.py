"""Read a release's folder in tests/upgrades, which has these files.

`messages.txt` lists the fields and calls of protos/. `cluster.tar.xz` holds these:

    n1/, n2/                        the state folders of a locked manager and a worker
    swarm.backup                    a backup of that cluster
    rows.json                       the result of `read_rows`, as that release has seen it
    passphrase, unlock-key, token   the keys to all this

`site.tar.xz` is another cluster with n1/, n2/, swarm.backup and passphrase. 0.4.0 has deployed the
project in site/ twice, and has backed it up. 0.5.0 has then run on that state, and has converted
the service web. The add-on's networks stand in for Traefik.
"""

from __future__ import annotations

import asyncio
import io
import re
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
)
from google.protobuf.json_format import MessageToDict

from swarm import api
from swarm.manager.core.cluster.recovery import apply_all
from swarm.manager.core.store import Store
from swarm.manager.storage.backup import BackupReader
from swarm.manager.storage.raft_disk import RaftDisk
from swarm.node.state import StateFolder
from tests.support.linux.leftovers import read_log
from tests.support.linux.machines import Machine
from tests.support.paths import ROOT
from tests.support.waiting import until

KEPT = ROOT / "tests" / "upgrades"
LOG = "/var/log/swarmd.log"
VERSIONS = sorted(path.name for path in KEPT.glob("*"))


def unpack(kept: Path, folder: Path, name: str = "cluster") -> None:
    archive = kept / f"{name}.tar.xz"
    subprocess.run(["tar", "--numeric-owner", "-xf", archive, "-C", folder], check=True)


def read_rows(folder: Path) -> dict[str, Any]:
    """Return the contents of the manager's store and of the backup's store, as JSON values."""
    state = StateFolder(folder / "n1")
    state.lock.unlock((folder / "unlock-key").read_text())
    opened = RaftDisk.open(state.raft, state.lock)
    asyncio.run(opened.disk.close())
    log = opened.storage
    entries = log.entries(log.first_index(), log.last_index() + 1, sys.maxsize)
    apply_all(opened.store, log.initial_state()[1], entries)

    reader = BackupReader((folder / "passphrase").read_text().strip(), io.BytesIO())
    reader.feed((folder / "swarm.backup").read_bytes())
    return {"state": _to_json(opened.store), "backup": _to_json(reader.finish().store)}


def _to_json(store: Store) -> dict[str, Any]:
    whole = api.SnapshotPiece()
    for piece in store.snapshot(0, 0, api.ConfState()).pieces():
        whole.MergeFrom(piece)
    rows: dict[str, Any] = {}
    for wrapped in whole.objects:
        kind = wrapped.WhichOneof("kind")
        row = getattr(wrapped, kind)
        rows.setdefault(kind, {})[row.id] = MessageToDict(row)
    return rows | {"audit": list(map(MessageToDict, whole.audit_records))}


def describe_protos() -> list[str]:
    """Return a line for each field, enum value and call, with all that its encoding depends on."""
    lines: list[str] = []
    for path in sorted((ROOT / "protos/swarm/api/v1").glob("*.proto")):
        file = import_module(f"swarm.api.v1.{path.stem}_pb2").DESCRIPTOR
        for kind in (*file.message_types_by_name.values(), *file.enum_types_by_name.values()):
            lines += _describe_type(kind)
        for service in file.services_by_name.values():
            for call in service.methods:
                request = "stream " * call.client_streaming + call.input_type.name
                response = "stream " * call.server_streaming + call.output_type.name
                lines.append(f"{call.full_name}({request}) {response}")
    return sorted(line.removeprefix("swarm.api.v1.") for line in lines)


def is_reserved(line: str) -> bool:
    """Return True if protos/ reserves both the name and the number in a line of `messages.txt`."""
    found = re.match(r"([\w.]+)\.(\w+) = ([0-9]+)", line)
    if found is None:
        return False
    owner, name, number = f"swarm.api.v1.{found[1]}", found[2], int(found[3])
    pool = api.Cluster.DESCRIPTOR.file.pool
    # The range of an enum includes its end, unlike that of a message.
    is_enum = name.isupper()
    kind = EnumDescriptorProto() if is_enum else DescriptorProto()
    (pool.FindEnumTypeByName if is_enum else pool.FindMessageTypeByName)(owner).CopyToProto(kind)
    ranges = (range(one.start, one.end + is_enum) for one in kind.reserved_range)
    return name in kind.reserved_name and any(number in one for one in ranges)


def _describe_type(kind: Descriptor | EnumDescriptor) -> Iterator[str]:
    if isinstance(kind, EnumDescriptor):
        yield from (f"{kind.full_name}.{value.name} = {value.number}" for value in kind.values)
        return
    yield from map(_describe_field, kind.fields)
    for nested in (*kind.nested_types, *kind.enum_types):
        yield from _describe_type(nested)


def _describe_field(field: FieldDescriptor) -> str:
    named = field.message_type or field.enum_type
    kind = named.name if named else FieldDescriptorProto.Type.Name(field.type)
    oneof = f" in {field.containing_oneof.name}" if field.containing_oneof else ""
    return f"{field.full_name} = {field.number} {'repeated ' * field.is_repeated}{kind}{oneof}"


def run_script(machine: Machine, script: str) -> str:
    """Run a script in /root with this checkout's programs, and return its output."""
    return machine.shell(f"set -o pipefail; export PYTHONPATH=/root/swarm; cd /root\n{script}")


def start_swarmd(*machines: Machine) -> None:
    """Start swarmd on the machines, and wait until it answers on all of them."""
    # No test may depend on how full this machine's disk is.
    for machine in machines:
        run_script(machine, f"swarmd --runtime oci --clean-disk-above 100 >{LOG} 2>&1 &")
    logs = [machine.path(LOG) for machine in machines]
    until(lambda: all("swarmd is ready" in read_log(log) for log in logs), saying="swarmd answers")
