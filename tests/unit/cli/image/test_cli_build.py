"""Tests for the build context that `swarmctl build` uploads."""

import io
import os
import shutil
import subprocess
import tarfile
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.client import SwarmError
from swarm.client.operations.images.builds import build_image
from swarm.client.registry_logins import RegistryLogins
from swarm.model.images.login import Login
from tests.support.builds.repositories import LOGIN, commit_files, run_git, serve_folder
from tests.support.hostile.saved_files import SAVE_BY_NAME
from tests.support.needs import needs


class Node:
    """Asks a client for its whole context. The Dockerfile has the key "dockerfile" in `files`."""

    def __init__(self) -> None:
        self.settings = api.BuildSettings()
        self.files: dict[str, bytes] = {}
        self.failing_output = ""
        # Maps each request for the SSH agent "default" to its reply.
        self.ssh_replies: dict[bytes, bytes] = {}

    def build(self, requests):
        self.settings = next(requests).settings
        if self.failing_output:
            yield api.ImageProgress(text=self.failing_output)
            raise SwarmError("exit code: 3")
        for data in self.ssh_replies:
            yield api.ImageProgress(query={"ssh": {"id": "default", "data": data}})
            self.ssh_replies[data] = next(requests).answer.ssh_reply
        yield api.ImageProgress(query={"listing": {}})
        entries = next(requests).answer.entries
        names = [entry.path.decode() for entry in entries]
        files = [position for position, entry in enumerate(entries) if entry.mode <= 0o777]
        yield api.ImageProgress(query={"contents": {"positions": files}})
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


@pytest.mark.parametrize("way", SAVE_BY_NAME)
def test_files_build_the_same_however_they_are_saved(client, sent, folder, way):
    (folder / "Dockerfile").write_bytes(SAVE_BY_NAME[way]("FROM a\nCOPY . /\n"))
    (folder / ".dockerignore").write_bytes(SAVE_BY_NAME[way](".*\nDockerfile\n"))
    (folder / ".env").write_text("secret")
    build_image(client, api.BuildSettings(), folder)
    assert sent == {"dockerfile": b"FROM a\nCOPY . /\n"}


@pytest.mark.parametrize("words", [["-"], ["-f", "-", "."]])
def test_dockerfile_from_stdin_may_be_in_utf_16(sent, swarmctl, folder, monkeypatch, words):
    monkeypatch.chdir(folder)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO("FROM a\n".encode("utf-16"))))
    assert swarmctl("build", *words).code == 0
    assert sent == {"dockerfile": b"FROM a\n"}


@pytest.mark.parametrize("name", ["Dockerfile", ".dockerignore", "Dockerfile.dockerignore"])
def test_undecodable_file_stops_the_build(client, folder, name):
    (folder / "Dockerfile").write_text("FROM a\n")
    (folder / name).write_bytes("FROM a\n".encode("utf-16-le"))
    with pytest.raises(SwarmError, match=f"/{name}:1: .* Save the file as UTF-8"):
        build_image(client, api.BuildSettings(), folder)


def test_unreadable_ignore_file_stops_the_build(client, folder):
    (folder / ".dockerignore").mkdir()
    with pytest.raises(SwarmError, match=r"cannot read .*\.dockerignore: Is a directory"):
        build_image(client, api.BuildSettings(), folder, inline="FROM a")


def test_dockerfile_may_be_named_in_lowercase(client, sent, folder):
    (folder / "dockerfile").write_text("FROM lower\n")
    build_image(client, api.BuildSettings(), folder, None)
    assert sent == {"dockerfile": b"FROM lower\n"}


def test_additional_context_is_a_folder_or_an_image(node, swarmctl, folder):
    (folder / "Dockerfile").write_text("FROM a\nCOPY --from=b . /\n")
    flags = ("--build-context=a=docker-image://c:1", f"--build-context=b={folder}")
    assert swarmctl("build", *flags, str(folder)).code == 0
    assert (node.settings.contexts, node.settings.bases) == ({"a": "c:1", "b": ""}, ["c:1"])
    refused = swarmctl("build", "--build-context=b=missing", str(folder))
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
    done = swarmctl("build", "--sbom", "true", ".")
    assert (done.code, done.err) == (125, "--sbom is not supported yet\n")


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


@needs("ssh")
def test_build_may_list_ssh_keys_but_not_remove_them(node, swarmctl, folder, tmp_path):
    (folder / "Dockerfile").write_text("FROM scratch\n")
    key = tmp_path / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    key.chmod(0o644)
    remove_all, list_keys = b"\x13", b"\x0b"
    node.ssh_replies = {remove_all: b"", list_keys: b""}
    assert swarmctl("build", "--ssh", f"default={key}", str(folder)).code == 0
    assert node.settings.ssh_ids == ["default"]
    assert node.ssh_replies[remove_all] == b"\x05"
    assert node.ssh_replies[list_keys].startswith(b"\x0c\0\0\0\1")


@needs("ssh")
@pytest.mark.parametrize(
    ("value", "error"),
    [
        ("default", "needs an SSH agent"),
        ("a=none", "can't be read"),
        ("a=Dockerfile", "no private"),
    ],
)
def test_unusable_ssh_key_stops_the_build(node, swarmctl, folder, monkeypatch, value, error):
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    monkeypatch.chdir(folder)
    (folder / "Dockerfile").write_text("FROM scratch\n")
    assert error in swarmctl("build", "--ssh", value, ".").err


@pytest.fixture
def url(tmp_path):
    with serve_folder(tmp_path) as url:
        yield url


@needs("git")
def test_git_context_has_the_files_of_its_ref(sent, swarmctl, tmp_path, url, monkeypatch):
    repository = tmp_path / "app.git"
    first = commit_files(repository, {"Dockerfile": "FROM a", "api/other": "FROM b", "api/v": "1"})
    run_git(repository, "tag", "--annotate", "--message=one", "v1")
    commit_files(repository, {"api/v": "2"})
    monkeypatch.setenv("GIT_DIR", "/of/a/hook")
    assert swarmctl("build", f"{url}/app.git").code == 0
    assert sent.keys() == {"dockerfile", "Dockerfile", "api/other", "api/v"}
    for ref, version in (
        ("", b"2"),
        ("v1", b"1"),
        ("main", b"2"),
        (first, b"1"),
        (first[:8], b"1"),
    ):
        sent.clear()
        assert swarmctl("build", "-f", "other", f"{url}/app.git#{ref}:api").code == 0
        assert sent == {"dockerfile": b"FROM b", "other": b"FROM b", "v": version}


@needs("git")
def test_private_repository_gets_a_login_that_stays_hidden(sent, swarmctl, tmp_path, url):
    commit_files(tmp_path / "private.git", {"Dockerfile": "FROM a"})
    (tmp_path / "token").write_text(LOGIN.partition(":")[2])
    address = f"{url}/private.git"
    with_login = address.replace("//", f"//{LOGIN}@")
    assert swarmctl("build", address).code == 1
    assert swarmctl("build", with_login).code == 0
    assert swarmctl("build", f"--secret=id=GIT_AUTH_TOKEN,src={tmp_path}/token", address).code == 0
    failed = swarmctl("build", f"{with_login}#missing")
    assert (failed.code, "marker" in failed.err) == (1, False)


@needs("git")
def test_submodule_comes_from_a_url_but_from_no_folder(sent, swarmctl, tmp_path, url):
    library = commit_files(tmp_path / "library.git", {"file": "1"})
    run_git(tmp_path, "init", "app.git")
    run_git(tmp_path / "app.git", "update-index", "--add", "--cacheinfo", f"160000,{library},lib")
    for source, code in (("../library.git", 0), (tmp_path / "library.git", 1)):
        modules = f'[submodule "lib"]\npath = lib\nurl = {source}'
        commit_files(tmp_path / "app.git", {"Dockerfile": "FROM a", ".gitmodules": modules})
        assert swarmctl("build", f"{url}/app.git").code == code
    assert [name for name in sent if name.startswith("lib")] == ["lib/file"]


@needs("git")
@pytest.mark.parametrize(
    "words",
    [
        "file://{tmp}/app.git",
        "ext::touch${{IFS}}{tmp}/ran://",
        "ssh://-oProxyCommand=touch${{IFS}}{tmp}/ran/app.git",
        "{url}/app.git#--upload-pack=touch${{IFS}}{tmp}/ran",
        "{url}/app.git#main:../../..{tmp}/mine",
        "{url}/app.git#main:out",
        "{url}/app.git#main:ignoring",
        "{url}/app.git -f out/Dockerfile",
        "{url}/app.git -f {tmp}/mine/Dockerfile",
    ],
)
def test_hostile_address_reads_and_runs_nothing(sent, swarmctl, tmp_path, url, words):
    commit_files(tmp_path / "mine", {"Dockerfile": "FROM mine"})
    (tmp_path / "app.git/ignoring").mkdir(parents=True)
    (tmp_path / "app.git/out").symlink_to(tmp_path / "mine")
    (tmp_path / "app.git/ignoring/.dockerignore").symlink_to(tmp_path / "mine/Dockerfile")
    commit_files(tmp_path / "app.git", {"Dockerfile": "FROM a", "ignoring/Dockerfile": "FROM a"})
    done = swarmctl("build", *words.format(tmp=tmp_path, url=url).split())
    assert (done.code, sent, (tmp_path / "ran").exists()) == (1, {}, False)


@needs("git")
def test_repository_runs_none_of_the_users_filters(sent, swarmctl, tmp_path, url, monkeypatch):
    commit_files(tmp_path / "app.git", {"Dockerfile": "FROM a", ".gitattributes": "* filter=mine"})
    (tmp_path / "config").write_text(f'[filter "mine"]\nsmudge = touch {tmp_path}/ran')
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "config"))
    assert swarmctl("build", f"{url}/app.git").code == 0
    assert not (tmp_path / "ran").exists()


def test_url_may_name_an_archive_or_a_dockerfile(sent, swarmctl, folder, tmp_path, url):
    (folder / "Dockerfile").write_text("FROM a")
    (folder / "a").write_text("1")
    shutil.make_archive(str(tmp_path / "private"), "gztar", folder)
    assert swarmctl("build", f"{url}/context/Dockerfile").code == 0
    assert sent.keys() == {"dockerfile", "Dockerfile"}
    assert "401" in swarmctl("build", f"{url}/private.tar.gz").err
    assert swarmctl("build", f"{url}/private.tar.gz".replace("//", f"//{LOGIN}@")).code == 0
    assert sent["a"] == b"1"
