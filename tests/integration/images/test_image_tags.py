"""Tests that tags are resolved, pulled and pushed, with Docker's registry and Docker's client."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.docker.cli import DockerCli
from tests.support.docker.registry import DockerRegistry, skopeo, versions, write_app
from tests.support.loopback.cluster import Cluster, on_oci
from tests.support.waiting import until

pytestmark = [on_oci, pytest.mark.usefixtures("shared_logins")]

STACK = """
version: "3.8"
services:
  app:
    image: {image}
    deploy: {{update_config: {{monitor: 1ms}}}}
"""


@pytest.fixture
def shared_logins(docker: DockerCli, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let swarmctl see the logins of Docker's client."""
    monkeypatch.setenv("DOCKER_CONFIG", str(docker.folder))


@pytest.fixture
def registry(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[DockerRegistry]:
    made = DockerRegistry(tmp_path / "registry", private=getattr(request, "param", False))
    made.start()
    yield made
    made.stop()


def push(folder: Path, version: str, image: str) -> str:
    """Push a version under the name `image`, and return the name with its digest."""
    done = skopeo(
        "copy", "--dest-tls-verify=false", "--dest-creds=me:secret",
        f"--digestfile={folder}/digest", f"docker-archive:{write_app(folder, version)}",
        f"docker://{image}",
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return f"{image}@{(folder / 'digest').read_text()}"


def image_of(docker: DockerCli, service: str, spec: str = "Spec") -> str:
    template = f"{{{{.{spec}.TaskTemplate.ContainerSpec.Image}}}}"
    return docker.do("service", "inspect", "-f", template, service)


def test_tag_that_is_pushed_again_is_deployed(
    cluster: Cluster, docker: DockerCli, registry: DockerRegistry, tmp_path: Path
) -> None:
    image = f"{registry.address}/app:latest"
    file = tmp_path / "stack.yml"
    file.write_text(STACK.format(image=image))
    deploy = ("stack", "deploy", "--detach", "-c", str(file))
    update = ("service", "update", "-d", "--update-parallelism=0", "--image", image, "app")
    # Docker's client deploys the stack `one`, and swarmctl deploys `two`.
    services = ("app", "one_app", "two_app")
    pinned = push(tmp_path, "v1", image)
    cluster.do("service", "create", "-d", "--name=app", "--update-monitor=1ms", image)
    docker.do(*deploy, "one")
    cluster.do(*deploy, "two")
    assert [image_of(docker, name) for name in services] == [pinned] * 3
    assert [versions(cluster, name, 1) for name in services] == [["v1"]] * 3

    pinned = push(tmp_path, "v2", image)
    assert "nothing has changed" in cluster.do(*deploy, "--resolve-image=changed", "two")
    docker.do(*update)
    docker.do(*deploy, "one")
    done = cluster.run(*deploy, "two")
    assert "nothing has changed" in done.stdout
    assert "--resolve-image always" in done.stderr
    cluster.do(*deploy, "--resolve-image=always", "two")
    until(lambda: all(versions(cluster, name, 1) == ["v2"] for name in services))

    # Replicas that start later run the deployed image, not the newest or a cached one.
    newest = push(tmp_path, "v3", image)
    cluster.do("service", "scale", "-d", "app=4")
    assert versions(cluster, "app", 4) == ["v2"] * 4
    assert len(set(cluster.running("app").values())) == 2
    cluster.do(*update)
    until(lambda: versions(cluster, "app", 4) == ["v3"] * 4)
    docker.do(*update)
    assert image_of(docker, "app", "PreviousSpec") == newest

    registry.stop()
    tasks = [cluster.running(name) for name in services]
    for client, stack in ((docker, "one"), (cluster, "two")):
        for done in (client.run(*deploy, "--resolve-image=always", stack), client.run(*update)):
            # Docker's client asks for the newest image unless it is told not to.
            outcome = (0, "keeps its current image") if client is docker else (1, "was changed")
            assert done.returncode == outcome[0], done.stderr
            assert "can't be reached" in done.stdout + done.stderr
            assert outcome[1] in done.stdout + done.stderr
    assert [image_of(docker, name) for name in services] == [newest, pinned, pinned]
    assert [cluster.running(name) for name in services] == tasks
    done = cluster.run("service", "create", "-d", "--replicas=0", "--name=new", image)
    assert "Each service uses the tag" in done.stderr
    assert image_of(docker, "new") == image
    cluster.do("service", "rm", *services, "new")


@pytest.mark.parametrize("registry", [True], indirect=True)
def test_private_tag_is_resolved_with_the_login(
    cluster: Cluster, docker: DockerCli, registry: DockerRegistry, tmp_path: Path
) -> None:
    image = f"{registry.address}/private:1"
    pinned = push(tmp_path, "v1", image)
    create = ("service", "create", "-d", "--replicas=0")
    assert "needs a login" in cluster.run(*create, "--name=denied", image).stderr
    login = ("login", "-u", "me", "--password-stdin", registry.address)
    assert "incorrect username or password" in docker.run(*login, stdin="wrong").stderr
    assert "Login Succeeded" in docker.do(*login, stdin="secret")
    docker.do(*create, "--name=private", "--with-registry-auth", image)
    assert image_of(docker, "private") == pinned

    # The login that is stored with the service is enough for later updates.
    pinned = push(tmp_path, "v2", image)
    cluster.do("service", "update", "-d", "--image", image, "private")
    assert image_of(docker, "private") == pinned
    for client, name in ((docker, "private"), (cluster, "denied")):
        words = ("--with-registry-auth", "--no-resolve-image", "--image", image, name)
        client.do("service", "update", "-d", *words)
        assert image_of(docker, name) == image
    cluster.do("service", "rm", "denied", "private")


def test_docker_loads_tags_pushes_pulls_and_removes(
    cluster: Cluster, docker: DockerCli, registry: DockerRegistry, tmp_path: Path
) -> None:
    archive, image = write_app(tmp_path, "v1", "mine:1"), f"{registry.address}/mine:1"
    assert docker.do("load", "-i", str(archive)) == "Loaded image: mine:1"
    docker.do("tag", "mine:1", image)
    (loaded,) = json.loads(docker.do("image", "inspect", image))
    digest = loaded["Descriptor"]["digest"]
    assert f"1: digest: {digest}" in docker.do("push", image)
    assert "Layer already exists" in cluster.do("push", image)
    inspected = skopeo("inspect", "--tls-verify=false", "-f", "{{.Digest}}", f"docker://{image}")
    assert inspected.stdout.strip() == digest
    (step,) = docker.lines("history", "--human=false", "--format={{.CreatedBy}} {{.Size}}", image)
    assert step.startswith("swarm ")
    assert int(step.split()[1]) > 100_000

    # The cluster has this name, so its registry is not asked.
    requests = registry.log.read_text().count("/v2/")
    cluster.do("service", "create", "-d", "--replicas=0", "--name=own", image)
    docker.do("service", "update", "-d", "--image", image, "own")
    assert image_of(docker, "own") == f"{image}@{digest}"
    assert registry.log.read_text().count("/v2/") == requests
    assert docker.get(f"/images/{loaded['Id']}?force=1", "DELETE").status == 409
    cluster.do("service", "rm", "own")

    docker.do("save", "-o", str(tmp_path / "saved.tar"), "mine:1", image)
    assert docker.do("rmi", image) == f"Untagged: {image}"
    assert docker.lines("rmi", "mine:1") == ["Untagged: mine:1", f"Deleted: {loaded['Id']}"]
    assert "No such image: mine:1" in docker.run("image", "inspect", "mine:1").stderr
    assert f"Downloaded newer image for {image}" in docker.do("pull", image)
    assert docker.do("images", "-q", "--no-trunc", image) == loaded["Id"]
    # A pulled copy is used only while the registry has nothing newer.
    cluster.do("service", "create", "-d", "--replicas=0", "--name=pulled", image)
    (copy,) = json.loads(docker.do("image", "inspect", image))
    assert image_of(docker, "pulled") == f"{image}@{copy['Descriptor']['digest']}"
    newer = push(tmp_path, "v2", image)
    docker.do("service", "update", "-d", "--image", image, "pulled")
    assert image_of(docker, "pulled") == newer
    cluster.do("service", "rm", "pulled")
    assert docker.get(f"/images/create?fromImage={image}&tag=2", "POST").status == 404
    assert len(docker.lines("load", "-i", str(tmp_path / "saved.tar"))) == 2
    assert "deleted:" not in docker.do("image", "prune", "-af", "--filter=label=other")
    assert f"deleted: {loaded['Id']}" in docker.do("image", "prune", "-af")
    assert docker.do("images", "-q") == ""
