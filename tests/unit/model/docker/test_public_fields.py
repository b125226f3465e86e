"""Tests for what the limited sockets show."""

from swarm import api
from swarm.model.docker.public_fields import FIELDS_BY_PATH, select_events, select_fields


def test_events_lose_their_error_messages() -> None:
    attributes = {"name": "web", "pending": "hunter2", "quarantine.new": "hunter2"}
    events = [api.ClusterEvent(kind=kind, attributes=attributes) for kind in ("service", "secret")]
    assert [dict(event.attributes) for event in select_events(events)] == [{"name": "web"}]


def test_null_stays_null() -> None:
    container = {"State": {"Health": None}, "Config": {"Env": None}}
    assert select_fields(container, FIELDS_BY_PATH["/containers/{id}/json"]) == container
