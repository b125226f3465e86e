"""Converts a Compose service's keys for host access, such as `privileged`, `devices` and `gpus`."""

from __future__ import annotations

import re

from swarm import api
from swarm.compose.project import Note, Project
from swarm.compose.specs.fields import Fields
from swarm.compose.tree import Mapping, Node, Scalar, as_listing, as_text
from swarm.model.containers.devices import (
    ALL_DEVICES,
    check_device,
    parse_device,
    parse_device_count,
)
from swarm.model.containers.security_options import parse_security_options

# These unsupported security options would only give a container more rights.
_LOOSENING_OPTION = re.compile(r"(systempaths|writable-cgroups|unmask)([=:].*)?|label[=:]nested")


def apply_host_access(
    container: api.ContainerSpec, fields: Fields, project: Project, notes: list[Note]
) -> None:
    """Apply `privileged`, `pid`, `ipc`, `devices`, `gpus` and `security_opt`.

    Raise ComposeError if a value is invalid.
    """
    container.privileged = bool(fields.boolean("privileged"))
    container.host_pid = _shares_namespace(fields, "pid", notes)
    container.host_ipc = _shares_namespace(fields, "ipc", notes)
    for node in as_listing(fields.pop_node("devices"), fields.path_of("devices")):
        container.devices.append(_parse_device(node, fields))
    if isinstance(fields.node.get("gpus"), Scalar):
        if fields.text("gpus"):  # The schema allows only the word "all".
            container.device_requests.add(count=ALL_DEVICES, capabilities=["gpu"])
    else:
        for entry in fields.section_list("gpus"):
            container.device_requests.append(parse_device_request(entry, "gpu"))
    _apply_security_options(container, fields, project, notes)


def parse_device_request(fields: Fields, *capabilities: str) -> api.DeviceRequest:
    """Parse an entry of `gpus` or of `deploy.resources.reservations.devices`."""
    request = api.DeviceRequest(
        driver=fields.text("driver"),
        device_ids=fields.text_list("device_ids"),
        capabilities=dict.fromkeys([*fields.text_list("capabilities"), *capabilities]),
        options=fields.text_map("options"),
    )
    count = fields.text("count")
    if count and request.device_ids:
        raise fields.error("count", "can't be used together with device_ids")
    try:
        request.count = 0 if request.device_ids else parse_device_count(count or "all")
    except ValueError:
        raise fields.error("count", f"is {count}. Write a number, or all.") from None
    return request


def _shares_namespace(fields: Fields, key: str, notes: list[Note]) -> bool:
    mode = fields.text(key)
    if mode == "none":
        raise fields.unsupported(key, "Remove it to get a private namespace.", "the value none")
    if mode not in ("", "host", "private", "shareable"):
        text = "can't be shared with another container. Run both programs in one container."
        notes.append(fields.note(key, text))
    return mode == "host"


def _parse_device(node: Node, fields: Fields) -> api.Device:
    path = fields.path_of("devices")
    try:
        if not isinstance(node, Mapping):
            return parse_device(as_text(node, path))
        long = Fields(node, path)
        device = api.Device(
            source=long.text("source"),
            target=long.text("target"),
            permissions=long.text("permissions"),
        )
        check_device(device)
    except ValueError as error:
        raise fields.error("devices", f"has an {error}") from None
    return device


def _apply_security_options(
    container: api.ContainerSpec, fields: Fields, project: Project, notes: list[Note]
) -> None:
    for option in fields.text_list("security_opt"):
        try:
            privileges = parse_security_options(
                [option], lambda name: project.contents["seccomp", name]
            )
        except ValueError:
            if not _LOOSENING_OPTION.fullmatch(option):
                raise fields.unsupported("security_opt", "Correct or remove it.", option) from None
            notes.append(fields.note_ignored("security_opt", item=option))
        else:
            if privileges.ByteSize():
                container.privileges.MergeFrom(privileges)
