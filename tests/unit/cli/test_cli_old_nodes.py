"""swarmctl sends no request that a manager of 0.2.0 would get wrong."""

import pytest

from swarm import api
from swarm.model.features import FEATURE_LEVEL_MIN


@pytest.fixture(autouse=True)
def _old_cluster(cluster, manager) -> None:
    cluster.cluster.feature_level, manager.info.feature_level = FEATURE_LEVEL_MIN, 0


@pytest.mark.parametrize(
    "command",
    [
        "stack backup shop",
        "stack restore shop",
        "cluster backup",
        "volume create --from data copy",
        "volume abandon --force --service db data",
        "backup-target update --default offsite",
        "backup-target update --keep last=9 offsite",
        "backup-target prune offsite/db",
        "service create --label swarm.backup=none nginx",
        "service create --plan --label swarm.backup.folders=/srv nginx",
    ],
)
def test_new_feature_names_the_old_nodes(swarmctl, command: str) -> None:
    result = swarmctl(*command.split())
    assert result.code == 1
    assert "needs the new version on all nodes. Upgrade nodes " in result.err


def test_service_with_anonymous_volume_is_not_removed(swarmctl, cluster) -> None:
    spec = api.ServiceSpec(annotations={"name": "db"})
    key = cluster.create(spec).id
    cluster.plan.objects.add(id=key, old_service=spec)
    volume = cluster.nodes["m1"].node.description.volumes.add(service_id=key)
    assert "This would remove service db" in swarmctl("service", "rm", "db").err
    volume.service_id = "another"
    assert swarmctl("service", "rm", "db").code == 0


def test_old_swarmd_gets_no_rehearsal(swarmctl) -> None:
    assert "needs a newer swarmd" in swarmctl("cluster", "restore", "--rehearse", "file").err
