"""Tests for the Compose keys that give a service access to its node."""

import pytest

from swarm import api
from swarm.model.containers.security_options import format_security_options


def read_stack(files, keys):
    return files.stack(f"services:\n  web: {{image: a, {keys}}}\n")


def read_container(files, keys):
    stack = read_stack(files, keys)
    assert stack.notes == []
    return stack.services[0].task.container


def test_privileged_and_shared_namespaces_are_read(files):
    container = read_container(files, "privileged: true, pid: host, ipc: host")
    assert (container.privileged, container.host_pid, container.host_ipc) == (True, True, True)


def test_devices_are_read_in_every_form(files):
    forms = (
        "/dev/dri, '/dev/a:r', '/dev/a:/dev/b:rw', 'v.com/gpu=0:1', {source: /dev/c, target: /d}"
    )
    assert list(read_container(files, f"devices: [{forms}]").devices) == [
        api.Device(source="/dev/dri"),
        api.Device(source="/dev/a", permissions="r"),
        api.Device(source="/dev/a", target="/dev/b", permissions="rw"),
        api.Device(source="v.com/gpu=0:1"),
        api.Device(source="/dev/c", target="/d"),
    ]


@pytest.mark.parametrize(
    ("keys", "fields"),
    [
        ("gpus: all", {"count": -1}),
        ("gpus: [{driver: nvidia, count: 2}]", {"driver": "nvidia", "count": 2}),
        ("deploy: {resources: {reservations: {devices: [{capabilities: [gpu]}]}}}", {"count": -1}),
        ("gpus: [{device_ids: ['0', '3']}]", {"device_ids": ["0", "3"]}),
    ],
)
def test_gpus_become_device_requests(files, keys, fields):
    requests = read_container(files, keys).device_requests
    assert list(requests) == [api.DeviceRequest(capabilities=["gpu"], **fields)]


def test_security_options_are_read_with_their_profile(files):
    files.write("chrome.json", "{}")
    options = "no-new-privileges:true, seccomp=./chrome.json, apparmor:unconfined, label:type:t"
    container = read_container(files, f"security_opt: [{options}]")
    assert format_security_options(container.privileges) == [
        "no-new-privileges=true",
        "seccomp={}",
        "apparmor=unconfined",
        "label=type:t",
    ]


def test_unsupported_values_are_named(files):
    stack = read_stack(files, "ipc: 'container:a', security_opt: [systempaths=unconfined]")
    assert [str(note).partition(": ")[2] for note in stack.notes] == [
        "ipc can't be shared with another container. Run both programs in one container.",
        "These settings are ignored: systempaths=unconfined",
    ]


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("devices: [ttyUSB0]", "services.web.devices has an invalid device path 'ttyUSB0'"),
        ("gpus: [{count: 1, device_ids: [a]}]", "can't be used together with device_ids"),
        ("security_opt: [seccomp=gone.json]", "gone.json: no such file"),
        ("ports: [{target: 80, host_ip: example.com}]", "must be an IP address of a node"),
    ],
)
def test_invalid_values_are_refused(files, keys, message):
    assert message in files.refused(f"services:\n  web: {{image: a, {keys}}}\n")


def test_only_short_form_and_option_create_a_host_folder(files):
    long = "{type: bind, source: ./b, target: /b}"
    asked = "{type: bind, source: ./c, target: /c, bind: {create_host_path: true}}"
    container = read_container(files, f"volumes: ['./a:/a:ro', {long}, {asked}]")
    assert [mount.bind_create_source for mount in container.mounts] == [True, False, True]
