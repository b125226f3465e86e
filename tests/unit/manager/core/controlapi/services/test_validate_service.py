"""Tests for validating service requests and applying their transactions."""

import pytest
from google.protobuf.text_format import Parse

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.secrets import secrets_configs
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.errors import ErrorCode, InvalidRequest, rejection_error
from swarm.manager.core.store import Draft
from swarm.manager.core.store.retention import KEPT_REVISIONS
from tests.support.cores.store import RequestStore


def web(name: str = "web", image: str = "nginx") -> api.ServiceSpec:
    spec = api.ServiceSpec()
    spec.annotations.name = name
    spec.task.container.image = image
    return spec


class Swarm(RequestStore):
    def create(self, spec: api.ServiceSpec) -> api.Service:
        self.commit(service.create(self.store, spec, self.ids, "uid 0"))
        return self.named(spec.annotations.name)

    def update(self, spec: api.ServiceSpec) -> api.Service:
        found = self.named(spec.annotations.name)
        self.commit(service.update(self.store, found.id, found.meta.version, spec, "uid 1"))
        return self.named(found.name)

    def named(self, name: str) -> api.Service:
        found = self.store.service_by_name(name)
        assert found is not None
        return found

    def spec(self, name: str = "web") -> api.ServiceSpec:
        """Return a mutable copy of the service's current spec."""
        found = self.named(name)
        spec = api.ServiceSpec()
        stored = self.store.spec(found.id, found.revision)
        assert stored is not None
        spec.CopyFrom(stored)
        return spec


@pytest.fixture
def swarm() -> Swarm:
    return Swarm()


def refused(call: object, *args: object) -> InvalidRequest:
    with pytest.raises(InvalidRequest) as error:
        call(*args)  # type: ignore[operator]
    assert "\n" not in error.value.message
    return error.value


def test_create_fills_in_dockers_defaults(swarm: Swarm) -> None:
    spec = web()
    created = swarm.create(spec)
    assert len(created.id) == 25
    assert (created.name, created.revision, created.task_revision) == ("web", 1, 1)
    assert created.previous_revision == 0
    full = swarm.spec()
    assert full.replicated.replicas == 1
    assert full.task.container.stop_grace_period_ns == 10 * 10**9
    assert (full.task.restart.condition, full.task.restart.delay_ns) == (0, 5 * 10**9)
    for config in (full.update, full.rollback):
        assert (config.parallelism, config.monitor_ns) == (1, 5 * 10**9)
    row = swarm.store.revision_row(created.id, 1)
    assert row is not None
    assert row.who == "uid 0"
    assert spec == web(), "the request is left as it was"


def test_given_values_are_kept(swarm: Swarm) -> None:
    spec = web()
    spec.replicated.replicas = 0
    spec.update.parallelism = 0
    spec.task.restart.delay_ns = 0
    spec.task.container.stop_grace_period_ns = 0
    swarm.create(spec)
    full = swarm.spec()
    assert (full.replicated.replicas, full.update.parallelism) == (0, 0)
    assert (full.task.restart.delay_ns, full.task.container.stop_grace_period_ns) == (0, 0)


def test_service_names_are_unique(swarm: Swarm) -> None:
    swarm.create(web())
    taken = refused(service.create, swarm.store, web(), swarm.ids, "x")
    assert taken.code is ErrorCode.ALREADY_EXISTS
    assert taken.message.startswith("service web already exists")


def test_concurrent_creates_conflict_when_applied(swarm: Swarm) -> None:
    both = [service.create(swarm.store, web(), swarm.ids, "x") for _ in range(2)]
    results = swarm.store.apply(1, 1, api.LogPayload(transactions=both)).results
    assert [v.code for v in results] == [0, api.RESULT_NAME_TAKEN]
    assert rejection_error(results[1]).code is ErrorCode.ALREADY_EXISTS


def test_scaling_keeps_the_tasks_and_an_image_replaces_them(swarm: Swarm) -> None:
    swarm.create(web())
    spec = swarm.spec()
    spec.replicated.replicas = 3
    spec.annotations.labels["a"] = "b"
    scaled = swarm.update(spec)
    assert (scaled.revision, scaled.task_revision, scaled.previous_revision) == (2, 1, 1)
    spec.task.container.image = "nginx:2"
    updated = swarm.update(spec)
    assert (updated.revision, updated.task_revision, updated.previous_revision) == (3, 3, 2)
    row = swarm.store.revision_row(updated.id, 3)
    assert row is not None
    assert row.who == "uid 1"


def test_reverting_a_spec_reuses_its_task_revision(swarm: Swarm) -> None:
    swarm.create(web())
    first = swarm.spec()
    changed = swarm.spec()
    changed.task.container.image = "nginx:2"
    swarm.update(changed)
    back = swarm.update(first)
    assert (back.revision, back.task_revision, back.previous_revision) == (3, 1, 2)


def test_return_to_just_pruned_revision_is_retried(swarm: Swarm) -> None:
    created = swarm.create(web(image="one"))
    old = api.Task(id="old", service_id=created.id, slot=1, revision=1)
    swarm.commit(api.Transaction(changes=[api.Change(create=api.Object(task=old))]))
    for number in range(KEPT_REVISIONS + 1):
        swarm.update(web(image=f"other{number}"))
    found = swarm.named("web")

    def back() -> api.Transaction:
        return service.update(swarm.store, created.id, 0, web(image="one"), "uid 1")

    late = back()
    assert late.changes[0].replace.service.task_revision == 1
    draft = Draft(swarm.store)
    draft.delete(api.TABLE_TASK, "old")
    draft.delete(api.TABLE_SERVICE_REVISION, f"{found.id}.1")
    for transaction in draft.transactions():
        swarm.commit(transaction)
    assert swarm.apply(late).code == api.RESULT_NOT_FOUND
    swarm.commit(back())
    assert swarm.store.spec(created.id, swarm.named("web").task_revision) == swarm.spec()


def test_update_prunes_the_oldest_revision_above_the_limit(swarm: Swarm) -> None:
    created = swarm.create(web(image="one"))
    for number in range(KEPT_REVISIONS + 5):
        swarm.update(web(image=f"other{number}"))
        assert not swarm.store.services_to_prune()
    assert list(swarm.store.revisions_of_service(created.id)) == list(range(7, 27))


def test_revision_that_an_update_reverts_to_is_kept(swarm: Swarm) -> None:
    created = swarm.create(web(image="one"))
    for number in range(KEPT_REVISIONS - 1):
        swarm.update(web(image=f"other{number}"))
    back = swarm.update(web(image="one"))
    assert back.task_revision == 1
    assert 1 in swarm.store.revisions_of_service(created.id)


def test_identical_update_bumps_version_but_not_revision(swarm: Swarm) -> None:
    created = swarm.create(web())
    again = swarm.update(web())
    assert again.revision == 1
    assert again.meta.version == created.meta.version + 1
    assert list(swarm.store.revisions_of_service(created.id)) == [1]


def test_update_without_a_change_sets_the_previous_spec(swarm: Swarm) -> None:
    swarm.create(web())
    assert swarm.update(web()).previous_revision == 1
    changed = with_parts(container('image: "other"'))
    assert swarm.update(changed).previous_revision == 1
    assert swarm.update(changed).previous_revision == 2


def with_parts(*parts: str) -> api.ServiceSpec:
    """Return the spec of `web` with these fragments merged into it, in order."""
    spec = web()
    for part in parts:
        spec.MergeFrom(Parse(part, api.ServiceSpec()))
    return spec


def container(text: str) -> str:
    return f"task {{ container {{ {text} }} }}"


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (container('env: ["A=1", "A=2"]'), container('env: "B=1"')),
        (container('hosts: ["10.0.0.1 a", "10.0.0.2 a"]'), container('hosts: "10.0.0.1 b c"')),
        (container('secrets { secret_name: "s1" }'), container('secrets { secret_name: "s2" }')),
        (container('configs { config_name: "c1" }'), container('configs { config_name: "c2" }')),
        (
            container('mounts { source: "/x" target: "/x" }'),
            container('mounts { source: "/y" target: "/x/y" }'),
        ),
        (container('ulimits { name: "core" }'), container('ulimits { name: "nproc" }')),
        (container('groups: "a"'), container('groups: "b"')),
        (container('capability_add: "CAP_A"'), container('capability_add: "CAP_B"')),
        (container('capability_drop: "CAP_A"'), container('capability_drop: "CAP_B"')),
        (container('dns { options: "ndots:2" }'), container('dns { options: "use-vc" }')),
        (
            'task { placement { constraints: "node.role==worker" } }',
            'task { placement { constraints: "node.labels.a==b" } }',
        ),
        (
            'task { placement { platforms { os: "linux" } } }',
            'task { placement { platforms { architecture: "arm64" } } }',
        ),
        (
            'task { resources { reservations { generic { kind: "gpu" count: 1 } } } }',
            'task { resources { reservations { generic { kind: "fpga" count: 1 } } } }',
        ),
        ("endpoint { ports { target_port: 80 } }", "endpoint { ports { target_port: 81 } }"),
        ('depends_on { service_name: "a" }', 'depends_on { service_name: "b" }'),
        ('aliases: "a"', 'aliases: "b"'),
    ],
)
def test_list_in_other_order_makes_no_revision(swarm: Swarm, one: str, other: str) -> None:
    for name in ("s1", "s2"):
        secret = api.SecretSpec(annotations=api.Annotations(name=name), data=b"x")
        swarm.commit(secrets_configs.create(swarm.store, secret, swarm.ids, "x"))
    for name in ("c1", "c2"):
        config = api.ConfigSpec(annotations=api.Annotations(name=name), data=b"x")
        swarm.commit(secrets_configs.create(swarm.store, config, swarm.ids, "x"))
    swarm.create(with_parts(one, other))
    before = swarm.spec()
    assert swarm.update(with_parts(other, one)).revision == 1
    # Scaling creates a revision that differs only in the replica count.
    scaled = swarm.update(with_parts(other, one, "replicated { replicas: 3 }"))
    assert (scaled.revision, scaled.task_revision) == (2, 1)
    before.replicated.replicas = 3
    assert swarm.spec() == before


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (container('env: "A=1"'), container('env: "A=2"')),
        (container('hosts: "10.0.0.1 a"'), container('hosts: "10.0.0.2 b a"')),
        (container('command: "a"'), container('command: "b"')),
        (container('args: "a"'), container('args: "b"')),
        (container('dns { nameservers: "1.1.1.1" }'), container('dns { nameservers: "8.8.8.8" }')),
        (container('dns { search: "a" }'), container('dns { search: "b" }')),
        (
            'task { placement { preferences { spread_descriptor: "node.labels.a" } } }',
            'task { placement { preferences { spread_descriptor: "node.labels.b" } } }',
        ),
    ],
)
def test_order_that_matters_replaces_tasks(swarm: Swarm, one: str, other: str) -> None:
    swarm.create(with_parts(one, other))
    assert swarm.update(with_parts(other, one)).task_revision == 2
    assert swarm.update(with_parts(one, other)).task_revision == 1


def test_ports_are_filled_in_kept_and_given_back(swarm: Swarm) -> None:
    spec = web()
    spec.endpoint.ports.add(target_port=80)
    picked = swarm.create(spec).ports[0].published_port
    assert 30_000 <= picked <= 32_767
    spec.endpoint.ports.add(target_port=81, published_port=8081)
    assert [p.published_port for p in swarm.update(spec).ports] == [picked, 8081]
    assert list(swarm.store.port_holders(0, 0, 8081)) == [swarm.named("web").id]
    del spec.endpoint.ports[:]
    swarm.update(spec)
    assert not swarm.store.port_holders(0, 0, picked)


def test_an_ingress_number_can_change_under_running_tasks(swarm: Swarm) -> None:
    spec = web()
    port = spec.endpoint.ports.add(target_port=80, published_port=8080)
    swarm.create(spec)
    port.published_port = 8081
    assert swarm.update(spec).task_revision == 1
    port.publish_mode = api.PUBLISH_MODE_HOST
    assert swarm.update(spec).task_revision == 3
    port.published_port = 8082
    assert swarm.update(spec).task_revision == 4


def test_a_port_of_another_service_is_refused_with_its_name(swarm: Swarm) -> None:
    spec = web()
    spec.endpoint.ports.add(target_port=80, published_port=8080)
    created = swarm.create(spec)
    swarm.create(web("other"))
    spec.annotations.name = "other"
    other = swarm.named("other")
    clash = refused(service.update, swarm.store, other.id, other.meta.version, spec, "x")
    assert clash.code is ErrorCode.FAILED_PRECONDITION
    assert f"port '8080' is already in use by service 'web' ({created.id})" in clash.message


def test_ingress_port_conflicts_with_host_mode_port(swarm: Swarm) -> None:
    spec = web()
    spec.endpoint.ports.add(target_port=80, published_port=8080, publish_mode=api.PUBLISH_MODE_HOST)
    created = swarm.create(spec)
    held = f"'8080' is already in use by service 'web' ({created.id}) as a host-published port"
    ingress = web("other")
    ingress.endpoint.ports.add(target_port=80, published_port=8080)
    clash = refused(service.create, swarm.store, ingress, swarm.ids, "x")
    assert clash.code is ErrorCode.FAILED_PRECONDITION
    assert held in clash.message
    other = swarm.create(web("other"))
    clash = refused(service.update, swarm.store, other.id, other.meta.version, ingress, "x")
    assert held in clash.message
    # A service may change the publish mode of its own port.
    spec.endpoint.ports[0].publish_mode = api.PUBLISH_MODE_INGRESS
    assert swarm.update(spec).ports[0].published_port == 8080


def test_only_one_of_two_concurrent_requests_gets_the_port(swarm: Swarm) -> None:
    on_hosts, everywhere = web("hosts"), web("everywhere")
    on_hosts.endpoint.ports.add(
        target_port=80, published_port=8080, publish_mode=api.PUBLISH_MODE_HOST
    )
    everywhere.endpoint.ports.add(target_port=80, published_port=8080)
    made = [service.create(swarm.store, spec, swarm.ids, "x") for spec in (on_hosts, everywhere)]
    swarm.commit(made[0])
    result = swarm.apply(made[1])
    assert result.code == api.RESULT_PORT_TAKEN
    assert "in use by service 'hosts'" in result.message


def test_update_of_immutable_fields_is_rejected(swarm: Swarm) -> None:
    created = swarm.create(web())
    args = (created.id, created.meta.version)
    renamed = refused(service.update, swarm.store, *args, web("new"), "x")
    assert renamed.message.startswith("renaming services is not supported")
    everywhere = web()
    everywhere.global_service.SetInParent()
    moved = refused(service.update, swarm.store, *args, everywhere, "x")
    assert moved.message.startswith("service mode change is not allowed")


def test_an_update_of_an_older_version_is_refused(swarm: Swarm) -> None:
    created = swarm.create(web())
    spec = web(image="nginx:2")
    stale = refused(service.update, swarm.store, created.id, 99, spec, "x")
    assert stale.code is ErrorCode.CONFLICT
    assert "update out of sequence" in stale.message


def test_pending_reason_does_not_conflict_with_update(swarm: Swarm) -> None:
    created = swarm.create(web())
    waiting = api.Service()
    waiting.CopyFrom(created)
    waiting.pending.message = "no suitable node"
    replace = api.Change(replace=api.Object(service=waiting), expected_version=created.meta.version)
    swarm.commit(api.Transaction(changes=[replace]))
    spec = web(image="nginx:2")
    version = created.meta.version
    swarm.commit(service.update(swarm.store, created.id, version, spec, "x"))
    assert swarm.named("web").revision == 2
    stale = refused(service.update, swarm.store, created.id, version, web(image="nginx:3"), "x")
    assert stale.code is ErrorCode.CONFLICT
    gone = refused(service.update, swarm.store, "none", 1, spec, "x")
    assert gone.code is ErrorCode.NOT_FOUND


def test_remove(swarm: Swarm) -> None:
    created = swarm.create(web())
    transaction = objects.remove(swarm.store, api.Service, created.id, "x")
    swarm.update(web(image="nginx:2"))
    swarm.commit(transaction)
    assert swarm.store.service(created.id) is None
    assert list(swarm.store.services_to_prune()) == [created.id]
    gone = refused(objects.remove, swarm.store, api.Service, created.id, "x")
    assert gone.code is ErrorCode.NOT_FOUND


def test_concurrent_services_rarely_pick_the_same_port(swarm: Swarm) -> None:
    picked: set[int] = set()
    for n in range(20):
        spec = web(f"web{n}")
        spec.endpoint.ports.append(api.PortConfig(target_port=80))
        made = service.create(swarm.store, spec, swarm.ids, "x")
        picked.add(made.changes[0].create.service.ports[0].published_port)
    assert len(picked) >= 19


def test_any_kept_revision_can_be_restored(swarm: Swarm) -> None:
    created = swarm.create(web(image="one"))
    for image in ("two", "three"):
        swarm.update(web(image=image))
    found = swarm.named("web")
    swarm.commit(service.rollback(swarm.store, found.id, found.meta.version, 5, "uid 2", to=1))
    back = swarm.named("web")
    assert swarm.spec().task.container.image == "one"
    assert (back.revision, back.task_revision, back.previous_revision) == (4, 1, 3)
    assert back.update.message == "manually requested rollback to revision 1"
    row = swarm.store.revision_row(created.id, 4)
    assert row is not None
    assert row.who == "uid 2"
    with pytest.raises(InvalidRequest, match="service web is already at revision 4"):
        service.rollback(swarm.store, back.id, back.meta.version, 6, "uid 2", to=4)
    with pytest.raises(InvalidRequest, match=r"has no revision 9\. It has 1, 2, 3, 4"):
        service.rollback(swarm.store, back.id, back.meta.version, 6, "uid 2", to=9)


def test_revision_with_a_removed_config_cannot_be_restored(swarm: Swarm) -> None:
    of_the_day = api.ConfigSpec(annotations=api.Annotations(name="motd"), data=b"hello")
    swarm.commit(secrets_configs.create(swarm.store, of_the_day, swarm.ids, "x"))
    spec = web(image="one")
    spec.task.container.configs.add(config_name="motd")
    swarm.create(spec)
    for image in ("two", "three"):
        swarm.update(web(image=image))
    motd = swarm.store.get_by_name(api.Config, "motd")
    assert motd is not None
    swarm.commit(objects.delete_row(motd, "x"))
    found = swarm.named("web")
    with pytest.raises(InvalidRequest, match="Service web can't return to revision") as refused:
        service.rollback(swarm.store, found.id, found.meta.version, 5, "x", to=1)
    assert refused.value.code is ErrorCode.FAILED_PRECONDITION


def test_check_index_rejects_a_service_changed_since(swarm: Swarm) -> None:
    swarm.create(web(image="one"))
    seen = swarm.store.store_version
    found = swarm.named("web")
    version = found.meta.version
    swarm.commit(service.update(swarm.store, found.id, version, web(image="two"), "uid 1", seen))
    found = swarm.named("web")
    for change in (
        lambda: service.update(
            swarm.store, found.id, found.meta.version, web(image="three"), "uid 1", seen
        ),
        lambda: service.rollback(
            swarm.store, found.id, found.meta.version, 0, "uid 1", check_index=seen
        ),
    ):
        with pytest.raises(InvalidRequest) as refused:
            change()
        assert refused.value.message == (
            f"service web has changed since --check-index {seen} (at index {seen + 1}). "
            "Look at the new plan with --plan."
        )
        assert refused.value.code is ErrorCode.INVALID
