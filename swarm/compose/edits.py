"""Apply a person's edits of an exported Compose file to the deployed spec.

This is the three-way merge of `kubectl apply`. Whatever the edits don't touch stays as it is.
See docs/design/monitoring.md.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from google.protobuf.message import Message

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.services.defaults import with_defaults

# These lists are merged item by item. Any other list that has changed is replaced as a whole.
_KEY_BY_LIST: Mapping[str, Callable[[Any], str]] = {
    "env": lambda entry: entry.partition("=")[0],
    "mounts": lambda mount: mount.target,
    # A reference to another secret is another item, because it must not keep the old one's id.
    "secrets": lambda secret: f"{secret.secret_name} {secret.file.name}",
    "configs": lambda config: f"{config.config_name} {config.file.name}",
    "networks": lambda network: network.network_name or network.network_id,
    "depends_on": lambda dependency: dependency.service_name,
}


def apply_edits(
    deployed: api.ServiceSpec, before: api.ServiceSpec, after: api.ServiceSpec
) -> api.ServiceSpec:
    """Return a copy of `deployed` with the changes that lead from `before` to `after`."""
    spec, before, after = copy_with(deployed), with_defaults(before), with_defaults(after)
    _merge_message(spec, before, after)
    job = deployed.replicated_job
    if job.max_concurrent != job.total_completions and spec.HasField("replicated_job"):
        spec.replicated_job.max_concurrent = job.max_concurrent  # `replicas` sets both numbers.
    return spec


def _merge_message(target: Message, before: Message, after: Message) -> None:
    for field in target.DESCRIPTOR.fields:
        name = field.name
        own, old, new = (getattr(message, name) for message in (target, before, after))
        had, has = (field.has_presence and message.HasField(name) for message in (before, after))
        if (had, old) == (has, new):
            continue
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            for key in set(old).difference(new).intersection(own):
                del own[key]
            own.update({key: value for key, value in new.items() if old.get(key) != value})
        elif field.is_repeated:
            items = _merge_items(_KEY_BY_LIST[name], own, old, new) if name in _KEY_BY_LIST else new
            del own[:]
            own.extend(items)
        elif field.containing_oneof is not None and not has:
            target.ClearField(name)
        elif field.message_type is None:
            setattr(target, name, new)
        else:
            own.SetInParent()
            _merge_message(own, old, new)
            if not (has or own.ByteSize()):
                target.ClearField(name)


def _merge_items(key_of: Callable[[Any], str], *lists: Any) -> list[Any]:
    own, old, new = ({key_of(item): item for item in items} for items in lists)
    for key, item in new.items():
        if old.get(key) == item:
            continue
        if isinstance(item, Message) and key in own and key in old:
            _merge_message(own[key], old[key], item)
        else:
            own[key] = item
    return [item for key, item in own.items() if key in new or key not in old]
