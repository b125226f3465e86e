"""Tests for the ports and the number of replicas of a service whose update waits."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.networks.served_domains import list_served
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.errors import InvalidRequest
from swarm.model.messages import copy_with
from swarm.model.networks.domain_requests import list_awaited_ports
from swarm.model.services.modes import with_replicas
from tests.support.cores.releases import CanaryCluster, spec, web, with_migration
from tests.support.cores.routed_cluster import allow_domains, create_network

HOST = api.PUBLISH_MODE_HOST


class Shop(CanaryCluster):
    def ports(self, name="web") -> list[tuple[int, int]]:
        return [(port.published_port, port.target_port) for port in self.row(name).ports]

    def proxy_ports(self) -> list[int]:
        return [one.domain.port for one in list_served(self.store, [self.row()], 0)]

    def scale(self, replicas: int, name="web") -> None:
        self.update(with_replicas(self.store.current_spec(self.row(name).id), replicas))


@pytest.fixture
def shop() -> Shop:
    made = Shop()
    allow_domains(made)
    return made


def publishing(made: api.ServiceSpec, published: int, target=80, **fields) -> api.ServiceSpec:
    made.endpoint.ports.add(published_port=published, target_port=target, **fields)
    return made


def release(image, job_image, replicas, published=80, target=80) -> list[api.ServiceSpec]:
    specs = with_migration(image, job_image)
    publishing(specs[-1], published, target).replicated.replicas = replicas
    return specs


@pytest.mark.parametrize("replicas", [1, 3])
def test_ports_and_count_wait_for_the_migration(shop, replicas):
    shop.deploy(*release("v1", "v1", 2))
    for count in (5, replicas, replicas):
        shop.deploy(*release("v2", "bad", count, 81, 8000))
        assert (shop.ports(), shop.versions()) == ([(80, 80)], ["v1"] * 2)
    shop.deploy(*release("v2", "v2", replicas, 81, 8000))
    assert (shop.ports(), shop.versions()) == ([(81, 8000)], ["v2"] * replicas)
    shop.deploy(publishing(spec("other"), 80))


@pytest.mark.parametrize("target", [80, 9000])
def test_waiting_release_keeps_the_ports_of_an_update_on_trial(shop, target):
    shop.deploy(*release("v1", "v1", 1))
    on_trial = release("v2", "v2", 1, 80, 8000)
    on_trial[-1].update.monitor_ns = 3600 * 10**9
    shop.deploy(*on_trial)
    shop.deploy(*release("v3", "bad", 1, 80, target))
    assert (shop.ports(), shop.versions()) == ([(80, 8000)], ["v2"])


@pytest.mark.parametrize("port", [80, 81])
def test_waiting_update_reserves_old_and_new_ports(shop, port):
    shop.deploy(*release("v1", "v1", 1))
    shop.deploy(*release("v2", "bad", 1, 81))
    with pytest.raises(InvalidRequest, match="already in use by service 'web'"):
        service.create(shop.store, publishing(spec("other"), port), shop.ids, "ann")


@pytest.mark.parametrize(
    ("image", "job_image", "port"), [("v2", "bad", 80), ("bad", "v2", 80), ("v2", "v2", 8000)]
)
def test_proxy_gets_the_port_of_the_version_that_runs(shop, image, job_image, port):
    for specs, number in ((with_migration("v1"), 80), (with_migration(image, job_image), 8000)):
        specs[-1].domains.add(name="a.org", port=number)
        shop.deploy(*specs)
    assert shop.proxy_ports() == [port]


def with_domains(*ports: int) -> api.ServiceSpec:
    made = spec("web", update={"order": api.UPDATE_ORDER_START_FIRST})
    made.domains.extend(api.Domain(name=f"{n}.org", port=port) for n, port in enumerate(ports))
    return made


def test_replaced_domain_port_waits_for_a_new_task(shop):
    shop.deploy(with_domains(80))
    (old,) = shop.running(shop.row().id)
    shop.stuck_images.add("v1")
    for port in (82, 81):
        shop.deploy(with_domains(port))
        assert (shop.running(shop.row().id), shop.proxy_ports()) == ([old], [80])
    shop.stuck_images.clear()
    shop.deploy(with_domains(81))
    assert (old in shop.running(shop.row().id), shop.proxy_ports()) == (False, [81])


@pytest.mark.parametrize("name", ["0.org", "other.org"])
def test_open_domain_never_gets_a_protected_port(shop, name):
    old, new = with_domains(80), with_domains(81)
    old.domains[0].allow.append("192.0.2.7/32")
    new.domains[0].name = name
    shop.deploy(old)
    shop.stuck_images.add("v1")
    shop.deploy(new)
    assert shop.proxy_ports() == [81]


def test_automatic_rollback_removes_no_protection(shop):
    shop.deploy(made := with_domains(80))
    made.update.failure_action = api.UPDATE_FAILURE_ACTION_ROLLBACK
    made.task.container.image = "bad"
    made.domains[0].allow.append("192.0.2.7/32")
    shop.deploy(made)
    assert shop.row().update.state == api.UPDATE_STATE_ROLLBACK_COMPLETED
    assert shop.store.current_spec(shop.row().id).domains == made.domains
    assert shop.versions() == ["v1"]


def test_new_path_of_the_site_check_reaches_the_kept_task(shop):
    shop.deploy(spec := with_domains(80))
    spec.annotations.labels["swarm.site.check"] = "/up"
    shop.deploy(spec)
    (task,) = shop.running(shop.row().id)
    assert (task.revision, len(shop.started)) == (shop.row().revision, 1)


def test_added_or_removed_domain_restarts_no_task(shop):
    create_network(shop, "back")
    for ports in ((), (80,), (80, 81), (81,), ()):
        made = with_domains(*ports)
        made.task.networks.add(network_id="back")
        shop.deploy(made)
        (task,) = shop.running(shop.row().id)
        assert list_awaited_ports(shop.store.spec(task.service_id, task.revision)) == ports
    assert len(shop.started) == 1


def test_first_domain_moves_a_task_without_network_to_ingress(shop):
    ingress = shop.store.ingress_network()
    for ports in ((), (80,)):
        shop.deploy(with_domains(*ports))
    (task,) = shop.running(shop.row().id)
    assert [one.network_id for one in task.addresses] == [ingress.id]


def test_old_port_that_another_service_takes_is_given_up(shop):
    shop.deploy(*release("v1", "v1", 1))
    shop.deploy(*release("v2", "bad", 1, 81))
    shop.deploy(*release("v2", "bad", 1, 81), publishing(spec("other"), 80))
    assert (shop.ports(), shop.ports("other")) == ([(81, 80)], [(80, 80)])


def test_rollback_keeps_a_port_that_the_cluster_chose(shop):
    shop.deploy(*release("v1", "v1", 2, 0))
    chosen = shop.ports()
    shop.deploy(*release("v2", "bad", 3, 0, 8000))
    shop.rollback()
    assert (shop.ports(), shop.versions()) == (chosen, ["v1"] * 2)
    assert not shop.row().HasField("port_change")


@pytest.mark.parametrize("replicas", [0, 1, 2, 4])
def test_held_service_can_be_scaled(shop, replicas):
    shop.deploy(*release("v1", "v1", 2))
    shop.deploy(*release("v2", "bad", 3))
    shop.scale(replicas)
    assert shop.versions() == ["v1"] * replicas


def test_unchanged_update_does_not_scale_a_held_service(shop):
    shop.deploy(*release("v1", "v1", 2))
    shop.deploy(*release("v2", "bad", 3))
    with pytest.raises(InvalidRequest, match="scale web=2` and then `swarmctl service scale web=3"):
        shop.change_service("web")
    shop.scale(2)
    shop.scale(3)
    assert shop.versions() == ["v1"] * 3


@pytest.mark.parametrize("way_back", ["service", "stack", "stop"])
def test_rollback_starts_no_version_without_its_migration(shop, way_back):
    shop.deploy(*release("v1", "v1", 2))
    shop.deploy(*release("v2", "bad", 2))
    if way_back == "stop":
        shop.scale(0)
    if way_back == "service":
        shop.change_service("web", rollback=True)
    else:
        shop.rollback()
    with pytest.raises(InvalidRequest, match="never got past its wait for migrate"):
        shop.change_service("web", rollback=True, rollback_to=2)
    assert shop.versions() == ["v1"] * 2


def test_rollback_returns_to_a_version_that_was_migrated_late(shop):
    shop.deploy(*release("v1", "v1", 2))
    shop.deploy(*release("v2", "bad", 2))
    shop.deploy(*release("v2", "v2", 3))
    shop.deploy(*release("v3", "v3", 3))
    shop.change_service("web", rollback=True, rollback_to=2)
    assert shop.versions() == ["v2"] * 2


def test_new_label_does_not_scale_a_held_service(shop):
    shop.deploy(*release("v1", "v1", 2))
    shop.deploy(*release("v2", "bad", 3))
    labelled = copy_with(shop.store.current_spec(shop.row().id))
    labelled.annotations.labels["a"] = "b"
    shop.update(labelled)
    assert shop.versions() == ["v1"] * 2


@pytest.mark.parametrize("replicas", [1, 4])
def test_paused_update_returns_to_old_ports_and_count(shop, replicas):
    shop.deploy(publishing(spec("web", "v1", 2), 80))
    shop.deploy(publishing(spec("web", "bad", replicas), 80, 8000))
    assert (shop.ports(), shop.versions()) == ([(80, 80)], ["v1"] * 2)
    shop.scale(3)
    assert (shop.ports(), shop.versions()) == ([(80, 80)], ["v1"] * 3)


def test_ports_change_when_the_first_new_task_runs(shop):
    slow = api.UpdateConfig(parallelism=1, delay_ns=3600 * 10**9)
    shop.deploy(publishing(spec("web", "v1", 2), 80))
    shop.stuck_images.add("v2")
    shop.deploy(publishing(spec("web", "v2", 2, update=slow), 80, 8000))
    assert (shop.ports(), shop.versions()) == ([(80, 80)], ["v1"])
    shop.stuck_images.clear()
    shop.pass_time(1)
    assert (shop.ports(), shop.versions()) == ([(80, 8000)], ["v1", "v2"])


def test_paused_replica_with_data_keeps_the_new_ports(shop):
    for image, target in (("v1", 80), ("v2", 8000)):
        made = publishing(spec("web", image), 80, target)
        made.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data")
        shop.deploy(made, seconds=2)
    shop.report(*shop.running(shop.row().id), api.TASK_STATE_FAILED)
    shop.pass_time(20)
    assert shop.row().update.state == api.UPDATE_STATE_PAUSED
    assert (shop.ports(), shop.versions()) == ([(80, 8000)], ["v2"])


def test_scaling_after_an_abort_begins_no_waiting_update(shop):
    for image in ("v1", "v2"):
        shop.deploy(web(image), spec("front", image, depends_on=[{"service_name": "web"}]))
    shop.end(service="web")
    shop.scale(3)
    assert shop.versions("front") == ["v1"]


@pytest.mark.parametrize("kind", ["plain", "dependent", "global", "circle"])
def test_services_swap_host_ports(shop, kind):
    names = ["a", "b", "c"] if kind == "circle" else ["a", "b"]
    if kind == "global":
        shop.add_node("b")
    for shift in (0, 1):
        specs = [
            publishing(
                spec(name, f"v{shift}"), 80 + (index + shift) % len(names), publish_mode=HOST
            )
            for index, name in enumerate(names)
        ]
        if kind == "dependent":
            specs[1].depends_on.add(service_name="a")
        for made in specs if kind == "global" else ():
            made.global_service.SetInParent()
        shop.deploy(*specs)
    assert {image for name in names for image in shop.versions(name)} == {"v1"}
    assert shop.results()[2] == api.RELEASE_STATE_SUCCEEDED


def test_task_keeps_running_while_it_only_awaits_a_host_port(shop):
    shop.deploy(*(publishing(spec(n), p, publish_mode=HOST) for n, p in (("a", 80), ("b", 81))))
    nowhere = publishing(spec("b", "v2"), 82, publish_mode=HOST)
    nowhere.task.placement.constraints.append("node.labels.disk==ssd")
    shop.deploy(publishing(spec("a", "v2"), 81, publish_mode=HOST), nowhere)
    assert shop.images() == {"a": "v1", "b": "v1"}


def test_rollback_skips_a_canary_that_nobody_promoted(shop):
    shop.deploy(web("v1", 2))
    shop.deploy(web("v2", 2))
    shop.scale(1)
    shop.deploy(web("v3", 2))
    assert shop.rollback().rollback_to == 1


@pytest.mark.parametrize("replicas", [1, 4])
def test_release_scales_a_service_whose_update_stays_paused(shop, replicas):
    shop.deploy(spec("web", "v1", 2))
    shop.deploy(spec("web", "bad", 2))
    shop.deploy(spec("web", "bad", replicas))
    assert shop.versions() == ["v1"] * replicas


def test_plan_says_that_a_held_service_keeps_its_count(shop):
    shop.deploy(*release("v1", "v1", 2))
    shop.deploy(*release("v2", "bad", 2))
    planned = shop.plan(deploy_stack={"name": "shop", "services": release("v2", "bad", 5)[-1:]})
    assert [one.kept_replicas for one in planned.objects] == [2]
    assert "of web stays 2 while its update waits. It doesn't become 5" in planned.warnings[-1]
    planned = shop.plan(deploy_stack={"name": "shop", "services": release("v2", "v2", 5)})
    assert not any(one.kept_replicas for one in planned.objects)
