"""Tests for what POST /build asks of the cluster, and what it answers."""

import base64
import io
import json
import tarfile
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.gateways.engine_api.build import ROUTES
from swarm.gateways.engine_api.protocol import Request
from swarm.model.docker.json_values import ApiError
from swarm.model.images.login import Login

DIGEST = "sha256:" + "a" * 64


def post(query, headers=None, text=b"ARG TAG=1\nFROM alpine:$TAG\n", name="Dockerfile"):
    """Return the settings that reach the cluster, and the messages that reach the client."""
    asked = []

    def build(requests):
        asked.append(next(requests).settings)
        yield api.ImageProgress(text="step\n")
        yield api.ImageProgress(images=[api.Image(config_digest=DIGEST)])

    context = io.BytesIO()
    with tarfile.open(fileobj=context, mode="w") as tar:
        member = tarfile.TarInfo(name)
        member.size = len(text)
        tar.addfile(member, io.BytesIO(text))
    context.seek(0)
    client = SimpleNamespace(clone=lambda: SimpleNamespace(images=SimpleNamespace(build=build)))
    stream = ROUTES[0].handler(Request(client, {}, query, headers or {}, {}, context))
    messages = [json.loads(line) for line in stream.pieces]
    return asked[0], messages


def test_base_images_get_their_arguments_and_logins():
    logins = {
        "https://index.docker.io/v1/": {"username": "me", "password": "hub"},
        "other.example": {"username": "me", "password": "other"},
    }
    header = base64.urlsafe_b64encode(json.dumps(logins).encode()).decode()
    query = {"buildargs": '{"TAG": "3", "UNSET": null}', "pull": "1"}
    settings, _ = post(query, {"X-Registry-Config": header})
    assert (settings.bases, settings.build_args, settings.pull) == (
        ["alpine:3"],
        {"TAG": "3"},
        True,
    )
    assert settings.registry_auths == {"docker.io": Login("me", "hub").to_header("docker.io")}


def test_base_images_get_automatic_arguments():
    settings, _ = post({"platform": "linux/arm64"}, text=b"FROM alpine:$BUILDOS-$TARGETARCH\n")
    assert settings.bases == ["alpine:linux-arm64"]


def test_dockerfile_may_be_named_in_lowercase():
    settings, _ = post({"dockerfile": "Dockerfile"}, name="dockerfile")
    assert (settings.dockerfile, settings.bases) == ("dockerfile", ["alpine:1"])


def test_unused_option_is_named():
    _, messages = post({"networkmode": "host", "memory": "0"})
    assert [message.get("stream") for message in messages[:2]] == [
        "[Warning] The build option networkmode is not used.\n",
        "step\n",
    ]


def test_quiet_build_prints_only_the_id():
    assert post({"q": "1"})[1] == [{"aux": {"ID": DIGEST}}, {"stream": f"{DIGEST}\n"}]


@pytest.mark.parametrize(
    ("query", "said"),
    [
        ({"version": "2"}, "DOCKER_BUILDKIT=0"),
        ({"remote": "http://example.com/x"}, "from a URL"),
        ({"labels": '{"a": 1}'}, "must be strings"),
        ({"dockerfile": "../x"}, "Cannot locate specified Dockerfile"),
    ],
)
def test_bad_request_is_refused(query, said):
    with pytest.raises(ApiError, match=said):
        post(query)


@pytest.mark.parametrize("query", [{"networkmode": "none"}, {"memory": "1000000"}])
def test_option_that_limits_a_build_is_refused(query: dict[str, str]) -> None:
    with pytest.raises(ValueError, match="is not supported"):
        post(query)
