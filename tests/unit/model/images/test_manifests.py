"""Tests for the chain of digests that proves which image a peer has."""

import hashlib
import json

from swarm.model.images.manifests import proven_configs


def digest_of(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def test_only_manifests_under_the_digest_prove_a_config() -> None:
    amd, arm, forged = (json.dumps({"config": {"digest": name}}).encode() for name in "abc")
    entries = [
        {"digest": digest_of(content), "platform": {"os": "linux", "architecture": name}}
        for content, name in ((amd, "amd64"), (arm, "arm64"))
    ]
    index = json.dumps({"manifests": entries}).encode()
    assert proven_configs(digest_of(index), [index, amd, arm, forged], "arm64") == {"b"}
    assert proven_configs(digest_of(amd), [amd, forged], "amd64") == {"a"}
    for shown in ([], [amd], [index, forged], [index, arm]):
        assert not proven_configs(digest_of(index), shown, "amd64")
    assert not proven_configs("", [amd], "amd64")
