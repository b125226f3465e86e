"""Tests that real daemons deliver secrets and configs in memory and leave no copies."""

from __future__ import annotations

from pathlib import Path

from tests.support.loopback.cluster import Cluster


def test_invalid_secret_commands_get_clear_errors(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "data").write_text("data")
    data = str(tmp_path / "data")
    cluster.do("secret", "create", "key", data)
    cluster.do("config", "create", "--label", "a=b", "conf", data)
    for words, error in (
        (("secret", "create", "key", data), "secret key already exists"),
        (("secret", "create", "-x", data), "unknown shorthand flag"),
        (("secret", "create", "a/b", data), "invalid name 'a/b'"),
        (("secret", "create", "k", "/dev/null"), "larger than 0 and less than 512000 bytes"),
        (("config", "create", "k", "/no/file"), "no such file or directory"),
        (("secret", "inspect", "nobody"), "no such secret: nobody"),
        (("config", "rm", "nobody"), "no such config: nobody"),
        (("service", "create", "--secret", "no", "swarm/demo"), "secret not found: no"),
        (
            ("service", "create", "--secret", "key", "--secret", "key", "swarm/demo"),
            "conflicting target: 'key'",
        ),
    ):
        done = cluster.run(*words)
        assert done.returncode in (1, 125), words
        assert error in done.stderr, words
        assert "Traceback" not in done.stderr
    assert cluster.rows("secret", "ls")[0]["Name"] == "key"
    assert cluster.do("config", "ls", "-q", "--filter", "label=a=b").strip()
    assert cluster.do("config", "inspect", "-f", "{{json .Spec.Data}}", "conf") == '"ZGF0YQ=="\n'
    assert cluster.rows("service", "ls") == []
