"""Tests for the build context that `swarmctl build` uploads."""

import io
import os
import tarfile
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.client import SwarmError
from swarm.client.operations.builds import build_image
from swarm.client.registry_logins import RegistryLogins
from swarm.model.images.login import Login


class Node:
    """Asks a client for its whole context. The Dockerfile has the key "dockerfile" in `files`."""

    def __init__(self) -> None:
        self.settings = api.BuildSettings()
        self.files: dict[str, bytes] = {}
        self.failing_output = ""

    def build(self, requests):
        self.settings = next(requests).settings
        if self.failing_output:
            yield api.ImageProgress(text=self.failing_output)
            raise SwarmError("exit code: 3")
        yield api.ImageProgress(query={"listing": {}})
        names = [entry.path.decode() for entry in next(requests).answer.entries]
        yield api.ImageProgress(query={"contents": {"positions": range(len(names))}})
        chunks = next(requests).answer.chunks
        self.files |= {names[chunk.position]: chunk.data for chunk in chunks if chunk.data}
        self.files["dockerfile"] = self.settings.dockerfile_text
        yield api.ImageProgress(images=[api.Image(config_digest="sha256:1")])


@pytest.fixture
def node(manager, monkeypatch) -> Node:
    node = Node()
    monkeypatch.setattr("swarm.client.client.Images.build", node.build)
    return node


@pytest.fixture
def client(node, manager):
    return SimpleNamespace(images=node, daemon=SimpleNamespace(info=lambda: manager.info))


@pytest.fixture
def sent(node) -> dict[str, bytes]:
    return node.files


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "context").mkdir()
    return tmp_path / "context"


def test_a_dockerfile_from_stdin(folder, sent, swarmctl, monkeypatch):
    (folder / "a").write_text("a")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"FROM scratch\nCOPY a /\n")))
    done = swarmctl(
        "build", "--rm", "--progress=plain", "--load", "-q", "-t", "x", "-f", "-", str(folder)
    )
    assert (done.code, done.out, done.err) == (0, "sha256:1\n", "")
    assert sent == {"dockerfile": b"FROM scratch\nCOPY a /\n", "a": b"a"}


def test_dockerfile_may_be_named_in_lowercase(client, sent, folder):
    (folder / "dockerfile").write_text("FROM lower\n")
    build_image(client, api.BuildSettings(), folder, None)
    assert sent == {"dockerfile": b"FROM lower\n"}


def test_additional_context_is_a_folder_or_an_image(node, swarmctl, folder):
    (folder / "Dockerfile").write_text("FROM a\nCOPY --from=b . /\n")
    flags = ("--build-context=a=docker-image://c:1", f"--build-context=b={folder}")
    assert swarmctl("build", *flags, str(folder)).code == 0
    assert (node.settings.contexts, node.settings.bases) == ({"a": "c:1", "b": ""}, ["c:1"])
    refused = swarmctl("build", "--build-context=b=https://example.com/b.git", str(folder))
    assert '"b" must be a folder on this machine' in refused.err


def test_build_from_stdin_dockerfile_without_a_context(sent, manager, swarmctl, monkeypatch):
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
    assert sent == {"a": b"1"} | dict.fromkeys(("dockerfile", "my.Dockerfile"), b"FROM scratch\n")


def test_flags_of_other_builders_are_reported_unsupported(swarmctl):
    done = swarmctl("build", "--ssh", "default", ".")
    assert (done.code, done.err) == (125, "--ssh is not supported yet\n")


def test_secrets_come_from_files_and_variables(folder, node, swarmctl, monkeypatch):
    (folder / "Dockerfile").write_text("FROM scratch\n")
    (folder / "key").write_bytes(b"\0key")
    monkeypatch.setenv("TOKEN", "hush")
    monkeypatch.chdir(folder)
    secrets = ("id=a,src=key", "id=b,env=TOKEN", "id=TOKEN", "id=key", "type=env,id=c,src=TOKEN")
    swarmctl("build", "--pull", "--platform=linux/arm64", *(f"--secret={s}" for s in secrets), ".")
    assert (node.settings.pull, node.settings.platform) == (True, "linux/arm64")
    assert node.settings.secrets == {
        **dict.fromkeys(("a", "key"), b"\0key"),
        **dict.fromkeys(("b", "TOKEN", "c"), b"hush"),
    }
    assert "the variable NONE is not set" in swarmctl("build", "--secret=id=a,env=NONE", ".").err
    assert "cannot read none" in swarmctl("build", "--secret=id=none", ".").err
    assert "invalid --secret" in swarmctl("build", "--secret=src=key", ".").err


@pytest.mark.parametrize(
    "announced",
    [
        "#4 DONE\n#5 [stage-1 2/2] RUN eval \"$(printf %b 'exit 3\\n')\"\n#5 ERROR\n",
        "#5 [b 2/2] RUN eval \"$(printf %b 'exit 3\\n')\"\n#5 ERROR\n#6 [a 1/2] FROM a\n#6 DONE\n",
    ],
)
def test_failed_step_is_named_as_it_was_written(announced, node, client, folder):
    node.failing_output = announced
    (folder / "Dockerfile").write_text("FROM a\n\nRUN <<END\nexit 3\nEND\n")
    with pytest.raises(SwarmError, match="Dockerfile:3: RUN <<END: exit code: 3"):
        build_image(client, api.BuildSettings(), folder, None)


def test_failed_transfer_is_blamed_on_no_step(node, client, folder):
    node.failing_output = "#1 [1/2] FROM a\n#2 [internal] load build context\n#2 ERROR\n"
    with pytest.raises(SwarmError, match=r"^exit code: 3"):
        build_image(client, api.BuildSettings(), folder, inline="FROM a\nCOPY . /\n")


def test_only_the_logins_of_base_images_are_sent(client, folder, monkeypatch):
    monkeypatch.setenv("DOCKER_CONFIG", str(folder))
    for server in ("a.example", "b.example"):
        RegistryLogins(os.environ).store(server, Login("me", server))
    settings = api.BuildSettings()
    build_image(client, settings, folder, None, inline="FROM a.example/x\nCOPY --from=alpine / /\n")
    assert settings.registry_auths == {"a.example": Login("me", "a.example").to_header("a.example")}


@pytest.mark.parametrize(
    ("target", "text", "bases"),
    [
        ("", "FROM a:$TARGETARCH\n", ["a:arm64"]),
        ("linux/arm/v7", "FROM a:$BUILDARCH-$TARGETARCH$TARGETVARIANT\n", ["a:arm64-armv7"]),
        ("linux/x86_64", "FROM a:$TARGETARCH\n", ["a:amd64"]),
        ("", 'ARG TARGETOS\nARG B=a:$TARGETOS\nFROM "$B"\n', ["a:linux"]),
        ("", "FROM a AS on-arm64\nFROM on-$TARGETARCH\n", ["a"]),
    ],
)
def test_base_images_match_the_build_platform(target, text, bases, client, folder):
    own = api.NodeView()
    own.node.description.platform.architecture = "aarch64"
    client.nodes = {"self": own}
    settings = api.BuildSettings(platform=target)
    build_image(client, settings, folder, None, inline=text)
    assert settings.bases == bases
