"""Tests for the build context that `swarmctl build` uploads."""

import io
import tarfile

import pytest

from swarm import api


def test_a_dockerfile_from_stdin(tmp_path, manager, swarmctl, monkeypatch):
    (tmp_path / "a").write_text("a")
    sent: dict[str, bytes] = {}

    def converse(_client, settings, archive, *_, **__):
        with tarfile.open(fileobj=archive) as tar:
            names = tar.getnames()
            dockerfile = tar.extractfile(settings.dockerfile)
            assert dockerfile is not None
            sent.update(dict.fromkeys(names, b""), dockerfile=dockerfile.read())
        return api.Image(config_digest="sha256:1")

    monkeypatch.setattr("swarm.cli.image.build._run_build", converse)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"FROM scratch\nCOPY a /\n")))
    done = swarmctl(
        "build", "--rm", "--progress=plain", "--load", "-q", "-t", "x", "-f", "-", str(tmp_path)
    )
    assert (done.code, done.out, done.err) == (0, "sha256:1\n", "")
    assert sent["dockerfile"] == b"FROM scratch\nCOPY a /\n"
    assert "a" in sent


@pytest.fixture
def sent(monkeypatch) -> dict[str, bytes]:
    """Capture the files uploaded for a build. The Dockerfile has the key "dockerfile"."""
    files: dict[str, bytes] = {}

    def converse(_client, settings, archive, *_, **__):
        with tarfile.open(fileobj=archive) as tar:
            for name in tar.getnames():
                file = tar.extractfile(name)
                key = "dockerfile" if name == settings.dockerfile else name
                files[key] = file.read() if file is not None else b""
        return api.Image(config_digest="sha256:1")

    monkeypatch.setattr("swarm.cli.image.build._run_build", converse)
    return files


def test_a_dockerfile_alone(sent, manager, swarmctl, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"FROM scratch\n")))
    assert swarmctl("build", "-q", "-").out == "sha256:1\n"
    assert sent == {"dockerfile": b"FROM scratch\n"}
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"FROM scratch\nRUNN\n")))
    assert swarmctl("build", "-").err == "-:2: unknown instruction: RUNN\n"
    assert "can't use stdin for both" in swarmctl("build", "-f", "-", "-").err


def test_a_whole_context_from_stdin(sent, manager, swarmctl, monkeypatch):
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as tar:
        for name, content in (("./my.Dockerfile", b"FROM scratch\n"), ("./a", b"1")):
            info = tarfile.TarInfo(name)
            info.size = len(content)
            tar.addfile(info, io.BytesIO(content))
    packed.seek(0)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(packed))
    assert swarmctl("build", "-q", "-f", "my.Dockerfile", "-").out == "sha256:1\n"
    assert sent == {"dockerfile": b"FROM scratch\n", "a": b"1"}


def test_what_other_builders_take_is_not_supported_yet(swarmctl):
    done = swarmctl("build", "--platform", "linux/arm64", ".")
    assert (done.code, done.err) == (125, "--platform is not supported yet\n")
