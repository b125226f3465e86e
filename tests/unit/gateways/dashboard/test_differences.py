"""The page names a changed field in words, and leaves the user's own keys as they are."""

import pytest

from swarm import api
from swarm.client.operations.history import find_differences
from swarm.client.operations.plans import Difference
from swarm.gateways.dashboard.differences import difference_row


def container(**fields) -> dict:
    return {"task": {"container": fields}}


@pytest.mark.parametrize(
    ("fields", "name", "value"),
    [
        ({"replicated": {"replicas": 3}}, "Replicas", "3"),
        (container(dir="/app"), "Working directory", "/app"),
        (container(env=["Labels=a"]), "Variable Labels", "a"),
        (container(env=["my.Key=a"]), "Variable my.Key", "a"),
        (container(labels={"Env": "a"}), "Container label Env", "a"),
        (container(host_pid=True), "Host PID", "true"),
        ({"task": {"resources": {"limits": {"nano_cpus": 10**9}}}}, "Limit of CPUs", "1"),
        ({"domains": [{"name": "a.example", "port": 81}]}, "Domain a.example port", "81"),
        (
            container(secrets=[{"secret_name": "key", "file": {"name": "k", "mode": 0o400}}]),
            "Secret",
            "GID 0, mode 0400, name k, UID 0, secret name key",
        ),
        (
            {"endpoint": {"ports": [{"target_port": 80, "published_port": 81}]}},
            "Port",
            "protocol tcp, publish mode ingress, published port 81, target port 80",
        ),
    ],
)
def test_field_is_named_in_words(fields, name, value):
    old = api.ServiceSpec(replicated={"replicas": 1}, **container(image="a"))
    new = api.ServiceSpec()
    new.CopyFrom(old)
    new.MergeFrom(api.ServiceSpec(**fields))
    rows = map(difference_row, find_differences(old, new, shows_values=True))
    assert (name, value) in [(row["Name"], row["New"]) for row in rows]


def test_pace_of_a_drain_is_named_in_words():
    row = difference_row(Difference("Drain.MaxUnavailable", None, "1", ("Drain", "MaxUnavailable")))
    assert row["Name"] == "Drain moves this many tasks of a service at a time"
