"""Volumes are removed as soon as their containers are gone."""

from types import SimpleNamespace

from swarm import api
from swarm.client.operations.data import volumes
from swarm.model.calls.rejections import ErrorKind, volume_in_use_message


def test_second_attempt_skips_what_the_first_has_removed(monkeypatch) -> None:
    left = [api.Volume(name=name, node_id="n1") for name in ("free", "busy")]
    asked: list[list[str]] = []

    def remove(request: api.RemoveVolumesRequest) -> list[api.VolumeRemoval]:
        asked.append([place.name for place in request.volumes])
        done = api.VolumeRemoval(name=left.pop(0).name, node_id="n1")
        refusal = {"refusal": volume_in_use_message("busy", ["t1"]), "error_kind": ErrorKind.IN_USE}
        return [
            done,
            *(api.VolumeRemoval(name=v.name, node_id="n1", **refusal) for v in left),
        ]

    calls = SimpleNamespace(remove=remove, list=lambda: api.ListVolumesResponse(volumes=left))
    monkeypatch.setattr(volumes, "_RELEASE_POLL_S", 0)
    volumes.remove_once_free(SimpleNamespace(volumes=calls), [*left])
    assert asked == [["free", "busy"], ["busy"]]
