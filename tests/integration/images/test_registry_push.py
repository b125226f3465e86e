"""Tests that push images to the cluster's registry, with real tools and with raw requests."""

from __future__ import annotations

import hashlib
import http.client
import json
import os
import socket
import ssl
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from swarm import api
from swarm.model.images.architectures import go_architecture
from swarm.model.images.file_trees import build_config
from swarm.model.images.login import Login
from swarm.model.images.manifests import CONFIG_TYPE, INDEX_TYPES, MANIFEST_TYPE
from swarm.security.certificates import create_request
from swarm.security.user_tokens import format_token, parse_token
from tests.support.docker.cli import DockerCli
from tests.support.docker.registry import skopeo, versions, write_app
from tests.support.linux.leftovers import processes_of
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.needs import OCI, needs
from tests.support.users import create_user
from tests.support.waiting import until

pytestmark = [needs(*OCI), pytest.mark.xdist_group("registry")]


@dataclass
class Registry:
    cluster: Cluster
    addresses: list[str]
    # A folder with ca.crt, as in /etc/docker/certs.d.
    trust: Path
    token: str

    def ask(
        self, method: str, path: str, body: bytes = b"", **headers: str
    ) -> tuple[int, http.client.HTTPMessage, bytes]:
        """Send a request with the token to the first manager."""
        context = ssl.create_default_context(cafile=self.trust / "ca.crt")
        connection = http.client.HTTPSConnection(self.addresses[0], context=context, timeout=60)
        sent = {"Authorization": basic(self.token)}
        sent |= {name.replace("_", "-"): value for name, value in headers.items()}
        try:
            connection.request(method, path, body, sent)
            answer = connection.getresponse()
            return answer.status, answer.headers, answer.read()
        finally:
            connection.close()

    def refusal(self, method: str, path: str, body: bytes = b"", **headers: str) -> str:
        return json.loads(self.ask(method, path, body, **headers)[2])["errors"][0]["code"]

    def reason(self, method: str, path: str, token: str) -> tuple[int, str]:
        status, _, content = self.ask(method, path, Authorization=basic(token))
        return status, json.loads(content)["errors"][0]["message"]

    def upload(self, content: bytes, media_type: str = "") -> dict[str, object]:
        """Upload a blob, and return its descriptor."""
        path = f"/v2/shop/raw/blobs/uploads/?digest={digest_of(content)}"
        assert self.ask("POST", path, content)[0] == 201
        return describe(content, media_type)

    def manifest(self, architecture: str, diff_id: str = "") -> bytes:
        """Upload the blobs of a tiny image, and return its manifest."""
        layer = architecture.encode()
        root = {"diff_ids": [diff_id or digest_of(layer)]}
        config = json.dumps({"os": "linux", "architecture": architecture, "rootfs": root})
        blobs = {
            "config": self.upload(config.encode(), CONFIG_TYPE),
            "layers": [self.upload(layer)],
        }
        return json.dumps({"schemaVersion": 2, **blobs}).encode()


def basic(token: str) -> str:
    return f"Basic {Login('anybody', token).to_basic()}"


def digest_of(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def describe(content: bytes, media_type: str) -> dict[str, object]:
    return {"mediaType": media_type, "digest": digest_of(content), "size": len(content)}


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    made, trust = Clusters(), tmp_path_factory.mktemp("trust")
    try:
        cluster = made.up(2, 0, "oci")
        assert not [one for one in processes_of(cluster.folder) if "swarm.gateways.registry" in one]
        (trust / "ca.crt").write_text(cluster.do("registry", "trust", "--certificate"))
        token = create_user(cluster, "ci", "shop")
        yield Registry(cluster, cluster.do("registry", "address").split()[:2], trust, token)
    finally:
        made.close()


def test_pushed_image_runs_under_both_names(registry: Registry, tmp_path: Path) -> None:
    cluster, (first, second) = registry.cluster, registry.addresses
    login = f"creds=ci:{registry.token}", f"cert-dir={registry.trust}"

    def push(version: str, address: str) -> None:
        images = (
            f"docker-archive:{write_app(tmp_path, version)}",
            f"docker://{address}/shop/app:latest",
        )
        done = skopeo("copy", *(f"--dest-{flag}" for flag in login), *images)
        assert done.returncode == 0, done.stderr

    push("v1", first)
    cluster.do(
        "service",
        "create",
        "-d",
        "--name=shop_short",
        "--network=none",
        "--mode=global",
        "shop/app:latest",
    )
    # The name is the same through every manager.
    push("v2", second)
    cluster.do(
        "service", "create", "-d", "--name=shop_long", "--network=none", f"{first}/shop/app:latest"
    )
    assert versions(cluster, "shop_short", 2) + versions(cluster, "shop_long", 1) == [
        "v1",
        "v1",
        "v2",
    ]
    images = f"docker://{first}/shop/app:latest", f"dir:{tmp_path}/pulled"
    assert skopeo("copy", *(f"--src-{flag}" for flag in login), *images).returncode == 0
    pulled = digest_of((tmp_path / "pulled/manifest.json").read_bytes())
    assert f"{first}/shop/app:latest@{pulled}" in cluster.do("service", "inspect", "shop_long")
    assert json.loads(registry.ask("GET", "/v2/shop/app/tags/list")[2])["tags"] == ["latest"]
    cluster.do("service", "rm", "shop_short", "shop_long")


def test_docker_pushes_own_names_until_user_is_removed(
    registry: Registry, dockerd: Path, tmp_path: Path
) -> None:
    address, token = registry.addresses[0], create_user(registry.cluster, "job", "shop")
    docker, image = DockerCli(dockerd, tmp_path), f"{address}/shop/web:1"
    login = "login", "-u", "job", "--password-stdin", address
    docker.do("load", "-i", str(write_app(tmp_path, "v1", image)))
    # A newer Docker tries a registry on loopback again without TLS, and shows only that error.
    shows_reasons = docker.do("version", "-f", "{{.Server.Version}}").startswith("20.")

    def check_refused(reason: str, *words: str, stdin: str = "") -> None:
        done = docker.run(*words, stdin=stdin)
        assert done.returncode == 1
        assert reason in done.stderr or not shows_reasons

    check_refused("Log in with a token", "push", image)
    check_refused("damaged or incomplete", *login, stdin=token[:-9])
    docker.do(*login, stdin=token)
    docker.do("push", image)
    with registry.cluster.connect() as client:
        stored = client.images.get("shop/web:1").image
    docker.do("rmi", image)
    docker.do("pull", image)
    # The containerd store knows an image by its manifest.
    assert docker.do("image", "inspect", "-f", "{{.Id}}", image) in (
        stored.config_digest,
        stored.id,
    )
    docker.do("tag", image, f"{address}/postgres:17")
    check_refused("denied: User job may not", "push", f"{address}/postgres:17")

    with registry.cluster.connect() as client:
        records = [
            r for page in client.users.audit(api.AuditRequest(user="job")) for r in page.records
        ]
        client.users.remove("job")
    assert {record.refused for record in records} == {False, True}
    assert all(record.caller.address for record in records)
    check_refused("Your token has been revoked.", "push", image)
    check_refused("Your token has been revoked.", *login, stdin=token)
    docker.do("rmi", image, f"{address}/postgres:17")


def test_viewer_and_stranger_can_neither_pull_nor_push(registry: Registry) -> None:
    viewer = create_user(registry.cluster, "vera", "shop", role=api.USER_ROLE_VIEWER)
    # The certificate is public, so it must not be enough to pass as its user.
    forged = parse_token(registry.token)
    forged.key_pem = create_request().key_pem
    blob = f"/v2/shop/raw/blobs/{registry.upload(b'layer')['digest']}"
    for token, status, words in (
        (viewer, 403, "User vera may not"),
        (format_token(forged), 401, "Ask an admin for a new one"),
        ("hunter2", 401, "must begin with SWMUSR"),
    ):
        for request in (
            f"GET {blob}",
            "GET /v2/shop/raw/tags/list",
            "POST /v2/shop/a/blobs/uploads/",
        ):
            found, message = registry.reason(*request.split(), token)
            assert (found, words in message) == (status, True), message
    for garbage in ("", "Basic \xe4", "Bearer \xe4"):
        assert registry.refusal("GET", "/v2/", Authorization=garbage) == "UNAUTHORIZED"
    assert registry.refusal("DELETE", "/v2/shop/app/manifests/latest") == "UNSUPPORTED"


def test_deployer_pulls_no_sent_files_of_another_stack(registry: Registry) -> None:
    token = create_user(registry.cluster, "boss", role=api.USER_ROLE_ADMIN)
    admin, layer, path = replace(registry, token=token), b"a password", "/v2/swarm/files"
    architecture = go_architecture(os.uname().machine)
    fields = build_config("swarm/files:bank-1a", {digest_of(layer): []})
    config = json.dumps(fields | {"architecture": architecture}).encode()
    blobs = {"config": admin.upload(config, CONFIG_TYPE), "layers": [admin.upload(layer)]}
    manifest = json.dumps({"schemaVersion": 2, **blobs}).encode()
    assert admin.ask("PUT", f"{path}/manifests/bank-1a", manifest)[0] == 201

    parts = [f"blobs/{digest_of(one)}" for one in (manifest, config, layer)]
    for part in ("manifests/bank-1a", f"manifests/{digest_of(manifest)}", *parts):
        assert admin.ask("GET", f"{path}/{part}")[0] == 200
        status, reason = registry.reason("GET", f"{path}/{part}", registry.token)
        assert (status, "sent files of stack bank" in reason) == (403, True)
    platform = {"platform": {"os": "linux", "architecture": architecture}}
    listed = [describe(manifest, MANIFEST_TYPE) | platform]
    index = json.dumps({"schemaVersion": 2, "manifests": listed})
    for content in (manifest, index.encode()):
        assert registry.ask("PUT", "/v2/shop/copy/manifests/1", content)[0] == 403
    assert registry.ask("GET", "/v2/shop/copy/manifests/1")[0] == 404


def test_upload_is_hidden_from_other_users(registry: Registry) -> None:
    other = create_user(registry.cluster, "olga", "shop")
    upload = registry.ask("POST", "/v2/shop/raw/blobs/uploads/")[1]["Location"]
    for method in ("GET", "PATCH", "PUT", "DELETE"):
        assert registry.reason(method, f"{upload}?digest={digest_of(b'')}", other)[0] == 404
    assert registry.ask("DELETE", upload)[0] == 204


def test_certificate_names_an_added_host(registry: Registry) -> None:
    registry.cluster.do("registry", "address", "--add", "swarm.example.com")
    context = ssl.create_default_context(cafile=registry.trust / "ca.crt")
    host, _, port = registry.addresses[0].rpartition(":")
    plain = socket.create_connection((host, int(port)), timeout=60)
    context.wrap_socket(plain, server_hostname="swarm.example.com").close()


def test_chunks_must_be_in_order_and_match_the_digest(registry: Registry) -> None:
    good, bad = (registry.ask("POST", "/v2/shop/raw/blobs/uploads/")[1]["Location"] for _ in "ab")
    assert registry.ask("PATCH", good, b"abc", Content_Range="0-2")[1]["Range"] == "0-2"
    assert registry.ask("PATCH", good, b"abc", Content_Range="0-2")[0] == 416
    assert registry.ask("PUT", f"{good}?digest={digest_of(b'abcd')}", b"d")[0] == 201
    assert registry.ask("GET", f"/v2/shop/raw/blobs/{digest_of(b'abcd')}")[2] == b"abcd"
    assert registry.refusal("PUT", f"{bad}?digest={digest_of(b'x')}", b"y") == "DIGEST_INVALID"
    assert registry.refusal("PATCH", bad, b"y") == "BLOB_UPLOAD_UNKNOWN"
    for content in (b"x", b"y"):
        assert registry.refusal("GET", f"/v2/shop/raw/blobs/{digest_of(content)}") == "BLOB_UNKNOWN"


def test_bad_manifest_is_refused_and_names_nothing(registry: Registry) -> None:
    good = registry.manifest("one")
    for content, code in (
        (b"[]", "MANIFEST_INVALID"),
        (b" " * (1 << 20) + good, "SIZE_INVALID"),
        (good.replace(b'"size": 3}', b'"size": 4}'), "MANIFEST_INVALID"),
        (
            good.replace(digest_of(b"one").encode(), digest_of(b"").encode()),
            "MANIFEST_BLOB_UNKNOWN",
        ),
        (good.replace(digest_of(b"one").encode(), b"sha256:../../x"), "DIGEST_INVALID"),
        (good.replace(CONFIG_TYPE.encode(), b"a/chart"), "MANIFEST_INVALID"),
        (registry.manifest("two", diff_id="sha256:../../../../../.."), "MANIFEST_INVALID"),
    ):
        assert registry.refusal("PUT", "/v2/shop/bad/manifests/1", content) == code
    assert (
        registry.refusal("PUT", f"/v2/shop/bad/manifests/{digest_of(b'')}", good)
        == "DIGEST_INVALID"
    )
    assert registry.refusal("PUT", "/v2/Bad/manifests/1", good) == "NAME_INVALID"
    assert registry.refusal("GET", "/v2/shop/bad/manifests/1") == "MANIFEST_UNKNOWN"


def test_index_of_two_platforms_becomes_one_image(registry: Registry) -> None:
    listed: list[dict[str, object]] = []
    for architecture in (go_architecture(os.uname().machine), "s390x"):
        manifest = registry.manifest(architecture)
        assert (
            registry.ask("PUT", f"/v2/shop/both/manifests/{digest_of(manifest)}", manifest)[0]
            == 201
        )
        platform = {"os": "linux", "architecture": architecture}
        listed.append({**describe(manifest, MANIFEST_TYPE), "platform": platform})
    index = json.dumps({"schemaVersion": 2, "manifests": listed}).encode()
    assert registry.ask("PUT", "/v2/shop/both/manifests/1", index)[0] == 201
    _, headers, content = registry.ask("GET", "/v2/shop/both/manifests/1")
    assert (headers["Content-Type"], content) == (INDEX_TYPES[0], index)
    assert registry.ask("GET", f"/v2/shop/both/manifests/{listed[1]['digest']}")[0] == 200
    digests = {row["Digest"] for row in registry.cluster.rows("images", "--no-trunc")}
    assert digests & {digest_of(index), *(one["digest"] for one in listed)} == {digest_of(index)}


def test_acknowledged_blob_survives_a_killed_server(registry: Registry) -> None:
    digest = registry.upload(b"kept")["digest"]
    servers = [
        one for one in processes_of(registry.cluster.folder) if "swarm.gateways.registry" in one
    ]
    for server in servers:
        os.kill(int(server.split()[0]), 9)
    until(lambda: not set(servers) & set(processes_of(registry.cluster.folder)))
    assert registry.ask("GET", f"/v2/shop/raw/blobs/{digest}")[2] == b"kept"
