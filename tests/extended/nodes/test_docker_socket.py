"""Docker's client recovers and unlocks a manager."""

from __future__ import annotations

import json
from typing import Any

from tests.support.docker.cli import DockerCli, call, swarm_header
from tests.support.loopback.daemons import Daemons


def test_init_and_recovery_store_the_spec_that_was_sent(daemons: Daemons) -> None:
    manager = DockerCli(daemons.new("m1").start().docker_socket)

    def init(**body: object) -> dict[str, Any]:
        with manager.get("/swarm/init", "POST", json.dumps(body)) as created:
            assert created.status == 200
        with manager.get("/swarm") as cluster:
            return json.load(cluster)["Spec"]

    raft = {"SnapshotInterval": 99, "KeepOldSnapshots": 1, "ElectionTick": 20, "HeartbeatTick": 2}
    assert init(Spec={"Raft": raft})["Raft"] == raft
    recovered = init(ForceNewCluster=True, AutoLockManagers=True)
    assert recovered["Raft"] == raft
    assert recovered["EncryptionConfig"] == {"AutoLockManagers": True}


def test_docker_unlocks_a_restarted_manager(daemons: Daemons) -> None:
    daemon = daemons.new("m1").start()
    docker = DockerCli(daemon.docker_socket)
    docker.do("swarm", "init", "--autolock")
    key = docker.do("swarm", "unlock-key", "--quiet")
    daemon.kill()
    daemon.start()

    assert swarm_header(docker) == "locked"
    assert 'Please use "docker swarm unlock"' in call(docker, "GET", "/nodes")[1]
    assert call(docker, "POST", "/swarm/unlock", '{"UnlockKey": "wrong"}')[0] == 401
    docker.do("swarm", "unlock", stdin=key)
    assert docker.do("node", "ls", "--format={{.Hostname}}") == "m1"
