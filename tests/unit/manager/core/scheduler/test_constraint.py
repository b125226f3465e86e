"""Tests for matching placement constraints and for their parse errors."""

import pytest

from swarm import api
from swarm.manager.core.scheduler.constraint import (
    InvalidConstraint,
    label_key,
    matches,
    parse,
    parse_all,
)


def node() -> api.Node:
    found = api.Node(id="abc", role=api.NODE_ROLE_MANAGER)
    found.spec.annotations.labels["Zone"] = "North"
    found.description.engine.labels["disk"] = "ssd"
    found.description.hostname = "host-1"
    found.description.platform.os = "linux"
    found.description.platform.architecture = "x86_64"
    found.status.address = "10.1.2.3"
    return found


@pytest.mark.parametrize(
    "expression",
    [
        "node.id==abc",
        "node.hostname == HOST-1",
        "node.hostname!=host-2",
        "node.role==manager",
        "NODE.ROLE!=worker",
        "node.ip==10.1.2.3",
        "node.ip==10.1.0.0/16",
        "node.ip!=10.2.0.0/16",
        "node.platform.os==Linux",
        "node.platform.arch==amd64",
        "node.platform.arch==x86_64",
        "node.labels.Zone==north",
        "node.labels.zone!=north",
        "node.labels.none!=x",
        "engine.labels.disk==ssd",
    ],
)
def test_constraint_matches_node(expression: str) -> None:
    opposite = expression.replace("!=", "==") if "!=" in expression else None
    opposite = opposite or expression.replace("==", "!=")
    assert parse(expression).matches(node())
    assert not parse(opposite).matches(node())


def test_all_constraints_must_match() -> None:
    assert matches(parse_all(["node.role==manager", "node.id==abc"]), node())
    assert not matches(parse_all(["node.role==manager", "node.id==x"]), node())
    assert matches([], node())


@pytest.mark.parametrize(
    ("expression", "why"),
    [
        ("node.role=manager", "expected KEY==VALUE"),
        ("", "expected KEY==VALUE"),
        ("==x", "unknown key ''"),
        ("node.role==", "value '' is invalid"),
        ("node.role==boss", "manager or worker"),
        ("node.name==x", "unknown key 'node.name'"),
        ("node.labels.==x", "unknown key 'node.labels.'"),
        ("node.ip==10.1.2.300", "is not an address or a network such as"),
        ("node.labels.a!=", 'write "" with the quotes'),
        ("node.labels.a!==b", "value '=b' is invalid"),
        ("node.labels.a!=b && node.labels.c==d", "is invalid"),
    ],
)
def test_invalid_constraint_is_rejected(expression: str, why: str) -> None:
    with pytest.raises(InvalidConstraint, match=why):
        parse(expression)


@pytest.mark.parametrize(
    ("key", "value", "written"),
    [
        ("topology.kubernetes.io/zone", "a", "a"),
        ("owner:team_", "ops@example.com,dev", "ops@example.com,dev"),
        ("größe", "groß", " groß"),
        ("ssd", "", '""'),
        ("token", "YQ==", "'YQ=='"),
    ],
)
def test_constraint_can_name_any_label(key: str, value: str, written: str) -> None:
    labelled = api.Node(spec=api.NodeSpec(annotations=api.Annotations(labels={key: value})))
    constraint = parse(f"node.labels.{key}=={written}")
    assert constraint.matches(labelled)
    assert not constraint.matches(api.Node())
    assert parse(str(constraint)) == constraint
    assert label_key(f"node.labels.{key}") == constraint.key


def test_only_labels_count_in_a_spread_preference() -> None:
    assert label_key("Node.Labels.Zone") == "node.labels.Zone"
    assert label_key("engine.labels.disk") == "engine.labels.disk"
    assert not any(map(label_key, ("node.id", "node.labels.", "zone", "task.labels.zone")))
