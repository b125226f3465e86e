"""The rules of a stack's verdict. tests/unit/cli/compose/test_verdict.py has whole stories."""

import pytest

from swarm import api
from swarm.manager.core.alerts.causes import describe_releases
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.warnings.interruptions import list_gaps
from swarm.manager.core.planning import verdict
from swarm.model.messages import copy_with
from swarm.model.services.updates import is_paused
from swarm.model.time.durations import NS_PER_SECOND
from tests.support.cores.data_cluster import db
from tests.support.cores.releases import ReleaseCluster, spec, web, with_migration
from tests.support.cores.sites import site
from tests.support.cores.standby_cluster import with_standby
from tests.support.cores.verdicts import Shop, check_stack

pytestmark = pytest.mark.story


@pytest.fixture
def shop() -> Shop:
    return Shop()


def texts(cluster, stack="shop") -> list[str]:
    return [line.text for line in check_stack(cluster, stack).verdict]


def scale(shop: Shop, name: str, replicas: int) -> None:
    row = shop.row(name)
    scaled = copy_with(shop.store.current_spec(row.id))
    scaled.replicated.replicas = replicas
    shop.submit(service.update(shop.store, row.id, 0, scaled, "ann"))


def test_one_machine_without_data_or_ports():
    cluster = ReleaseCluster()
    cluster.deploy(spec("web"))
    assert texts(cluster) == [
        "release 1 runs.",
        "no, because the cluster has only one node.",
        "none, because it has no volume on a node.",
        "nothing.",
    ]


def test_without_a_site_every_service_must_run(shop):
    files = db("g_files:/d", name="g_web")
    shop.deploy(db("g_data:/d"), files)
    files.task.container.image = "crashes"
    shop.deploy(db("g_data:/d"), files)
    assert texts(shop, "g")[0].startswith("doesn't work, because g_web isn't running. Release 3")
    assert not any(view.is_serving for view in check_stack(shop, "g").releases)


def test_crashing_task_counts_as_down_while_it_runs(shop):
    shop.release("crashes", has_data=True)
    while not shop.running(shop.row("g_web").id):
        shop.pass_time(0.5)
    assert "g_web isn't running" in shop.verdict()[0]


def crash_and_restart(cluster: ReleaseCluster, after_s: float) -> None:
    (service_id,) = (row.id for row in cluster.store.services_of_stack("shop"))
    cluster.pass_time(after_s)
    cluster.report(cluster.running(service_id)[0], api.TASK_STATE_FAILED)
    while not cluster.running(service_id):
        cluster.pass_time(0.5)


@pytest.mark.parametrize(
    ("lifetime_s", "uptime_s", "first"),
    [
        (1, 3, "doesn't work, because db isn't running."),
        (1, 6, "release 1 runs."),
        (10, 12, "doesn't work, because db isn't running."),
        (10, 25, "release 1 runs."),
    ],
)
def test_service_works_once_it_outlives_its_crashes(lifetime_s, uptime_s, first):
    cluster, db = ReleaseCluster(), spec("db")
    db.update.monitor_ns = 5 * NS_PER_SECOND
    cluster.deploy(db)
    for _ in range(3):
        crash_and_restart(cluster, lifetime_s)
    cluster.pass_time(uptime_s)
    assert texts(cluster)[0] == first


def test_new_service_that_crashes_leaves_the_old_release():
    cluster = ReleaseCluster()
    cluster.deploy(spec("web"))
    cluster.deploy(spec("web"), spec("worker", "bad"))
    assert texts(cluster)[0].startswith("release 1 still runs. Release 2 has failed, because")
    assert "rollback" not in texts(cluster)[0]


def test_site_that_answers_without_its_database_is_down(shop):
    crashing = db("g_data:/d")
    crashing.task.container.image = "crashes"
    shop.deploy(crashing, site("g_web"))
    first = texts(shop, "g")[0]
    assert first.startswith("doesn't work, because g_db isn't running. Even so, https://shop")
    assert "To go back, run `swarmctl stack rollback g`." in first
    assert not any(view.is_serving for view in check_stack(shop, "g").releases)


def test_failed_rollback_is_not_advised_again(shop):
    shop.forced_status = 500
    shop.release("v2")
    shop.roll_back_to(1)
    shop.pass_time(80)
    assert texts(shop, "g")[0].endswith(
        "Release 3 has failed. The code is already that of release 1. To return its data too, run "
        "`swarmctl stack rollback --with-data g`."
    )
    shop.roll_back_with_data()
    shop.pass_time(80)
    assert texts(shop, "g")[0].endswith("Release 4 has failed.")


def test_stopped_site_is_down_but_a_stopped_worker_is_not(shop):
    shop.release("v1", spec("g_worker"))
    scale(shop, "g_worker", 0)
    assert texts(shop, "g")[0] == "release 2 serves https://shop.example.com."
    scale(shop, "g_web", 0)
    assert texts(shop, "g")[0] == "doesn't work, because g_web isn't running."
    scale(shop, "g_db", 0)
    assert texts(shop, "g")[0] == "is stopped."


def test_canary_names_both_releases_and_both_commands():
    cluster = ReleaseCluster()
    cluster.deploy(web("v1"), seconds=60)
    cluster.deploy(web("v2"), seconds=60)
    assert texts(cluster)[0] == (
        "release 1 and release 2 run. The release waits at a canary. Run "
        "`swarmctl stack promote shop` or `swarmctl stack abort shop`."
    )


def test_first_copy_is_no_alarm(shop):
    shop.is_copying = False
    shop.deploy(db("new_data:/d", name="new_db"), name="new")
    line = check_stack(shop, "new").verdict[1]
    assert line.text == "not yet, because its images or its data are still being copied."
    assert line.level == api.VERDICT_LEVEL_WEAK
    shop.is_copying = True
    shop.pass_time(12)
    assert texts(shop, "new")[1].startswith("yes, with a failover")


def test_default_survives_once_the_user_confirms(shop):
    shop.set_default("")
    line = check_stack(shop, "g").verdict[1]
    assert line.text.startswith("yes, once you confirm a failover. It would lose about the last")
    assert line.level == api.VERDICT_LEVEL_GOOD
    shop.lose(node := shop.pair()[0])
    line = check_stack(shop, "g").verdict[1]
    assert line.text.startswith(f"{node} is down. The data waits for {node}, and loses nothing")
    assert line.level == api.VERDICT_LEVEL_BAD


def test_other_stacks_findings_are_left_out(shop):
    pinned = spec("other_web")
    pinned.task.placement.constraints.append("node.id==a")
    shop.deploy(pinned, name="other")
    shop.deploy(spec("third_web"), name="third")
    assert texts(shop, "other")[1].startswith("no. If a dies, that affects other_web: no other")
    assert "Let another node meet it" in check_stack(shop, "other").verdict[1].remedy
    assert texts(shop, "third")[1].startswith("yes, with a gap.")
    assert texts(shop, "g")[1].startswith("yes, with a failover")


def test_records_of_a_dead_machine_lose_only_some_visitors(shop):
    for number, name in enumerate("abm", 1):
        shop.change_node(name, lambda row, n=number: setattr(row.status, "address", f"11.0.0.{n}"))
    addresses = {"shop.example.com": {f"11.0.0.{number}" for number in (1, 2, 3)}}
    line = shop.verdict(addresses)[1]
    assert line.endswith("of writes. But DNS would still send some visitors to the dead machine.")
    assert shop.verdict({"shop.example.com": {"11.9.9.9"}})[1].endswith("of writes.")  # a balancer
    replaced = {"shop.example.com": {"11.0.0.1", "11.0.0.9", "2001:db8::1"}}
    assert shop.verdict(replaced)[0].endswith("visitors to 11.0.0.9, where no node is up.")
    assert "machine: no. If a dies" in shop.verdict({"shop.example.com": {"11.0.0.1"}})[1]
    assert shop.verdict({"shop.example.com": set()})[1].endswith("no address for shop.example.com.")


def test_large_cluster_is_not_drilled(shop, monkeypatch):
    monkeypatch.setattr(verdict, "_DRILLED_ROWS_MAX", 10)
    assert texts(shop, "g")[1] == "unknown, because the cluster is large. Run `swarmctl drill`."
    shop.lose(shop.pair()[1])
    assert "has no current standby" in texts(shop, "g")[1]


def test_data_without_a_backup_says_how_to_get_one(shop):
    shop.deploy(db("new_data:/d", name="new_db"), name="new")
    line = check_stack(shop, "new").verdict[2]
    assert (line.text, line.remedy) == ("never.", "Run `swarmctl backup create new`.")


def test_old_backup_is_a_weakness(shop):
    shop.skip_hours(48)
    line = check_stack(shop, "g").verdict[2]
    assert (line.text, line.level) == ("2 days ago, in offsite.", api.VERDICT_LEVEL_WEAK)


def test_only_ports_for_everybody_are_open(shop):
    cache = spec("g_cache")
    cache.endpoint.ports.add(published_port=6379, target_port=6379)
    cache.endpoint.ports.add(published_port=6380, target_port=80, host_ip="127.0.0.1")
    shop.release("v1", cache)
    assert texts(shop, "g")[4] == (
        "shop.example.com, and port 6379 (g_cache), even behind a firewall such as ufw."
    )


@pytest.mark.parametrize(
    ("status", "text"),
    [
        ("Attempt 3 failed.", "release 1 runs. But shop.example.com has no certificate."),
        ("Valid until 2020-01-01 00:00:00 UTC.", "release 1 runs. But shop.example.com has no"),
        ("Valid until 2040-01-01 00:00:00 UTC.", "release 1 serves https://shop.example.com."),
    ],
)
def test_site_without_a_certificate_is_not_served(shop, status, text):
    labels = {"swarm.certificate": "shop.example.com", "status": status}
    annotations = {"name": "certificates.shop.example.com", "labels": labels}
    shop.propose(lambda draft: draft.create(api.Config(id="c", spec={"annotations": annotations})))
    line = check_stack(shop, "g").verdict[0]
    assert line.text.startswith(text)
    assert (line.level == api.VERDICT_LEVEL_BAD) == ("But" in text)


def test_own_routers_and_the_host_network_are_open(shop):
    admin, agent = spec("g_admin"), spec("g_agent")
    labels = {"traefik.enable": "true", "traefik.http.routers.a.rule": "Host(`a.example.com`)"}
    admin.annotations.labels.update(labels)
    agent.task.networks.add(network_id="host")
    shop.release("v1", admin, agent)
    assert texts(shop, "g")[4] == (
        "a.example.com, shop.example.com, and each port of g_agent that your firewall allows."
    )


def test_volume_on_a_file_server_is_named(shop):
    files = spec("g_files")
    mount = {"type": api.MOUNT_TYPE_VOLUME, "source": "g_nfs", "target": "/f"}
    files.task.container.mounts.add(**mount, volume_options={"type": "nfs", "device": ":/f"})
    files.task.container.mounts.add(type=api.MOUNT_TYPE_TMPFS, target="/tmp")
    shop.release("v1", files)
    assert texts(shop, "g")[2].startswith("none is complete. Backups lack g_nfs.")


def test_one_stopped_site_leaves_the_other_serving(shop):
    shop.release("v1", site("g_admin", domain="admin.example.com"))
    scale(shop, "g_admin", 0)
    assert texts(shop, "g")[0] == "release 2 serves https://shop.example.com."


def test_stack_of_finished_jobs_is_not_said_to_run():
    cluster = ReleaseCluster()
    cluster.deploy(with_migration("v1")[1])
    assert texts(cluster)[0] == "release 1 is deployed, and nothing runs now."


def test_cluster_with_one_manager_does_not_survive():
    cluster = with_standby()
    assert "If m dies, too few managers are left" in texts(cluster, "g")[1]


def test_release_that_a_user_has_repaired_is_fine():
    cluster = ReleaseCluster()
    cluster.deploy(spec("web", "bad"))
    cluster.update(spec("web", "hotfix"))
    assert texts(cluster)[0] == "release 1 runs. No release has the present version of web."


def test_stacks_own_problem_appears_once(shop):
    shop.release("answers-500")
    assert len(texts(shop, "g")) == 5
    shop.release("v2")
    shop.lose(shop.pair()[0])
    shop.pass_time(100)
    assert texts(shop, "g")[5].startswith("Stack g has failed over")


def test_advice_about_a_gap_outlasts_a_crash(shop):
    shop.release("v2", has_data=True)
    advice = list(list_gaps(shop.store, [shop.row("g_web")]))
    shop.release("crashes", has_data=True)
    assert not shop.running(shop.row("g_web").id)
    assert list(list_gaps(shop.store, [shop.row("g_web")])) == advice != []


def test_change_after_a_failed_release_gets_one_sentence():
    cluster = ReleaseCluster()
    cluster.deploy(spec("db"), spec("web", replicas=2))
    cluster.deploy(spec("db"), spec("web", "bad", 2))
    cluster.deploy(spec("db", "v2"))
    assert texts(cluster)[0] == (
        "release 3 has failed, because the update of web paused, but the stack still runs, partly "
        "with release 1. To go back, run `swarmctl stack rollback shop`."
    )


def test_failed_release_is_not_said_to_run():
    cluster = ReleaseCluster()
    cluster.deploy(spec("db"), spec("web", replicas=2))
    cluster.update(spec("web", "hotfix", 2))
    cluster.deploy(spec("db", "v2"), spec("web", "bad", 2))
    assert texts(cluster)[0].startswith(
        "release 2 has failed, because the update of web paused, but the stack still runs. To go"
    )


def test_version_from_dockers_client_is_named():
    cluster = ReleaseCluster()
    cluster.deploy(spec("db"), spec("web"))
    cluster.update(spec("db", replicas=2))
    cluster.update(spec("web", "v2"))
    assert texts(cluster)[0] == "release 1 runs. No release has the present version of web."
    cluster.rollback(to=1)
    assert texts(cluster)[0] == "release 2 runs."


def test_restart_with_the_old_version_is_announced():
    cluster = ReleaseCluster()
    cluster.deploy(spec("web"), spec("worker"))
    cluster.deploy(spec("web"), spec("worker", "bad"), seconds=0)
    while not is_paused(cluster.store.service_by_name("worker")):
        cluster.pass_time(0.5)
    sentence = "The cluster is restarting worker with the version of release 1."
    assert sentence in texts(cluster)[0]
    assert sentence in describe_releases(cluster.store, "shop", cluster.now_ns)
    cluster.pass_time(30)
    assert cluster.images()["worker"] == "v1"
    assert "restarting" not in texts(cluster)[0]


def test_no_old_version_is_announced_for_a_service_with_data(shop):
    shop.release("crashes", has_data=True)
    assert "restarting" not in shop.verdict()[0]
