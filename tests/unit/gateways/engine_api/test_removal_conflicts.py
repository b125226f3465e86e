"""Removing a volume or an image that is in use is a conflict, as in Docker."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from grpc import StatusCode

from swarm import api
from swarm.client import SwarmError
from swarm.client.channel import CallError
from swarm.client.connection import from_rpc_error
from swarm.gateways.engine_api import images, volumes
from swarm.gateways.engine_api.errors import describe_error
from swarm.manager.core.store.kinds import KIND_BY_TYPE
from swarm.model.calls.rejections import ErrorKind
from swarm.model.docker.json_values import ApiError

IN_USE = "remove data: volume is in use - [t1]"


def rejected(message: str) -> SwarmError:
    return from_rpc_error(CallError(StatusCode.FAILED_PRECONDITION, message, ErrorKind.IN_USE))


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (rejected(IN_USE), (409, IN_USE)),
        ([api.VolumeRemoval(name="data", refusal="busy", error_kind="in-use")], (409, "busy")),
        ([api.VolumeRemoval(name="data", refusal="disk error")], (400, "disk error")),
    ],
    ids=["manager", "node", "other-failure"],
)
def test_only_a_volume_in_use_is_a_conflict(answer, expected, monkeypatch) -> None:
    monkeypatch.setattr(volumes, "_containers_with", lambda *_: [])
    monkeypatch.setattr(volumes, "list_mounted", lambda _: {"data"})
    request = Mock(path={"id": "data"})
    listed = api.ListVolumesResponse(volumes=[api.Volume(name="data")])
    request.client.volumes.list.return_value = listed
    request.client.volumes.remove.side_effect = [answer]
    with pytest.raises((ApiError, SwarmError)) as raised:
        volumes._remove_volume(request)
    assert describe_error(raised.value) == expected


def test_image_in_use_is_a_conflict(monkeypatch) -> None:
    monkeypatch.setattr(images, "shown_ids", lambda _: {})
    message = KIND_BY_TYPE[api.Image].in_use_message("app", ["web"])
    assert message.startswith("conflict: unable to remove image 'app' (cannot be forced)")
    request = Mock(path={"id": "app"})
    request.client.images.remove.side_effect = rejected(message)
    assert images._remove_image(request) == images.Response(409, {"message": message})
