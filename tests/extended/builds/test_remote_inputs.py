"""Builds get inputs from outside the project: downloads, Git repositories and SSH keys."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from deploy.demo.images import write_image
from tests.support.builds.repositories import commit_files, serve_folder
from tests.support.docker.cli import DockerCli
from tests.support.docker.engine import CLASSIC_STORE, run_engine
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.needs import DOCKER, needs

pytestmark = needs(*DOCKER, "git", "ssh")


@pytest.fixture(scope="module")
def engine() -> Iterator[Path]:
    with run_engine(CLASSIC_STORE) as socket:
        yield socket


@pytest.fixture(scope="module", params=["oci", "docker"])
def cluster(
    request: pytest.FixtureRequest, engine: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """Yield a cluster of one node, with the image `tools` that has ssh-keygen."""
    archive = tmp_path_factory.mktemp("tools") / "tools.tar"
    config = {"Cmd": ["busybox", "sleep", "1d"], "Env": ["PATH=/usr/bin"], "StopSignal": "KILL"}
    write_image(archive, "tools:latest", [Path("/usr/bin/ssh-keygen")], {}, config)
    with closing(Clusters(lambda: engine)) as clusters:
        cluster = clusters.up(1, 0, request.param)
        cluster.do("image", "load", "-i", str(archive))
        yield cluster


def test_build_flag_gets_changed_sources_and_keeps_others(
    cluster: Cluster, engine: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A confined build can't reach this machine's loopback addresses.
    gateway = "{{(index .IPAM.Config 0).Gateway}}"
    shown = DockerCli(engine).run("network", "inspect", "--format", gateway, "bridge")
    monkeypatch.chdir(tmp_path)

    def deploy(*flags: str) -> tuple[str, dict[str, str]]:
        cluster.do("compose", "up", "--wait", *flags)
        files = cluster.do("exec", "release_app.1", "busybox", "cat", "/version", "/code")
        return files, cluster.running("release_app")

    with serve_folder(tmp_path, shown.stdout.strip()) as url:
        Path("version").write_text("one ")
        os.utime("version", (1, 1))
        dockerfile = f"FROM tools\nADD {url}/version /\nCOPY code /\nENV A=1\n"
        commit_files(tmp_path / "app.git", {"app/Dockerfile": dockerfile, "app/code": "first"})
        build = f"{url}/app.git#main:app"
        Path("compose.yaml").write_text(
            f"{{name: release, services: {{app: {{build: '{build}'}}}}}}"
        )
        first = deploy()
        assert first[0] == "one first"
        assert deploy("--build") == first

        Path("version").write_text("two ")
        assert deploy() == first
        second = deploy("--build")
        assert second[0] == "two first"
        assert deploy() == second

        commit_files(tmp_path / "app.git", {"app/code": "second"})
        assert deploy()[0] == "two second"


SIGNING = """\
FROM tools
COPY *.pub /
RUN --mount=type=ssh,required busybox echo hello | ssh-keygen -Y sign -n t -f /agent.pub >/agent.sig
RUN --mount=type=ssh,id=file busybox echo hello | ssh-keygen -Y sign -n t -f /file.pub >/file.sig
"""


def test_steps_sign_with_keys_that_reach_no_node(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("agent", "file"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", name], check=True)
    Path("Dockerfile").write_text(SIGNING)
    Path("compose.yaml").write_text(
        "{name: private, services: {app: {build: {context: ., ssh: [default, file=./file]}}}}"
    )
    assert "--ssh default" in cluster.run("build", ".").stderr

    with ExitStack() as stack:
        monkeypatch.setenv("SSH_AUTH_SOCK", str(tmp_path / "socket"))
        command = ["ssh-agent", "-D", "-a", os.environ["SSH_AUTH_SOCK"]]
        agent = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        stack.callback(agent.terminate)
        assert agent.stdout is not None
        agent.stdout.readline()
        subprocess.run(["ssh-add", "-q", "agent"], check=True)
        cluster.do("compose", "up", "--wait")

    for name in ("agent", "file"):
        signature = cluster.do("exec", "private_app.1", "busybox", "cat", f"/{name}.sig")
        Path("signature").write_text(signature)
        Path("signers").write_text(f"me {Path(f'{name}.pub').read_text()}")
        verify = ["ssh-keygen", "-Y", "verify", "-f", "signers", "-I", "me", "-n", "t"]
        subprocess.run([*verify, "-s", "signature"], input=b"hello\n", check=True)
        private_line = Path(name).read_text().splitlines()[4]
        search = ["grep", "-rlFs", "-D", "skip", "-e", private_line, cluster.folder]
        assert not subprocess.run(search, capture_output=True, check=False).stdout
