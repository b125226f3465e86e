"""Tests for creating, updating, referencing and removing secrets and configs."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.secrets import secrets_configs
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.warnings.services import find_warnings
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.store import Draft, Store
from swarm.model.messages import copy_with
from tests.support.cores.store import RequestStore

WHO = "uid 7"


class Swarm(RequestStore):
    def secret(self, name: str, data: bytes = b"data") -> api.Secret:
        self.commit(secrets_configs.create(self.store, secret(name, data), self.ids, WHO))
        found = self.store.get_by_name(api.Secret, name)
        assert found is not None
        return found

    def serve(self, *secrets: str) -> str:
        self.commit(service.create(self.store, web(*secrets), self.ids, WHO))
        found = self.store.service_by_name("web")
        assert found is not None
        return found.id

    def update(self, spec: api.ServiceSpec) -> None:
        found = self.store.service_by_name("web")
        assert found is not None
        self.commit(service.update(self.store, found.id, found.meta.version, spec, WHO))

    def remove(self, name: str) -> api.Transaction:
        found = self.store.get_by_name(api.Secret, name)
        assert found is not None
        return objects.remove(self.store, api.Secret, found.id, WHO)


def secret(name: str, data: bytes = b"data", **fields: str) -> api.SecretSpec:
    spec = api.SecretSpec(data=data, **fields)
    spec.annotations.name = name
    return spec


def config(name: str, data: bytes = b"data") -> api.ConfigSpec:
    spec = api.ConfigSpec(data=data)
    spec.annotations.name = name
    return spec


def web(*secrets: str) -> api.ServiceSpec:
    spec = api.ServiceSpec()
    spec.annotations.name = "web"
    spec.task.container.image = "nginx"
    for name in secrets:
        spec.task.container.secrets.add(secret_name=name)
    return spec


@pytest.fixture
def swarm() -> Swarm:
    return Swarm()


def test_created_secret_records_its_author(swarm: Swarm) -> None:
    made = swarm.secret("key")
    assert (made.who, made.spec.data, made.meta.version) == (WHO, b"data", 1)


@pytest.mark.parametrize("name", ["a", "a.b-c_d", "9", "x" * 64])
def test_names(swarm: Swarm, name: str) -> None:
    swarm.secret(name)


@pytest.mark.parametrize("name", ["", "-a", "a-", "a/b", "x" * 65, "a b"])
def test_names_that_are_refused(swarm: Swarm, name: str) -> None:
    with pytest.raises(InvalidRequest):
        secrets_configs.create(swarm.store, secret(name), swarm.ids, WHO)


def test_sizes(swarm: Swarm) -> None:
    swarm.secret("key", b"x" * (500 * 1024 - 1))
    for size in (0, 500 * 1024):
        with pytest.raises(InvalidRequest, match="less than 512000 bytes"):
            secrets_configs.create(swarm.store, secret("k", b"x" * size), swarm.ids, WHO)
    secrets_configs.create(swarm.store, config("c", b"x" * (1000 * 1024 - 1)), swarm.ids, WHO)
    with pytest.raises(InvalidRequest, match="less than 1024000 bytes"):
        secrets_configs.create(swarm.store, config("c", b"x" * 1000 * 1024), swarm.ids, WHO)


def test_a_template_driver_is_golang_or_none(swarm: Swarm) -> None:
    secrets_configs.create(swarm.store, secret("k", template_driver="golang"), swarm.ids, WHO)
    with pytest.raises(InvalidRequest, match="Use golang"):
        secrets_configs.create(swarm.store, secret("k", template_driver="perl"), swarm.ids, WHO)


def test_names_are_unique_per_object_kind(swarm: Swarm) -> None:
    racing = secrets_configs.create(swarm.store, secret("key"), swarm.ids, WHO)
    swarm.secret("key")
    swarm.commit(secrets_configs.create(swarm.store, config("key"), swarm.ids, WHO))
    with pytest.raises(InvalidRequest, match="secret key already exists") as refused:
        secrets_configs.create(swarm.store, secret("key"), swarm.ids, WHO)
    assert refused.value.code is ErrorCode.ALREADY_EXISTS
    assert swarm.apply(racing).code == api.RESULT_NAME_TAKEN
    swarm.commit(swarm.remove("key"))
    swarm.secret("key")


def test_only_labels_can_be_updated(swarm: Swarm) -> None:
    made = swarm.secret("key")
    spec = api.SecretSpec()
    spec.annotations.labels["a"] = "b"
    swarm.commit(secrets_configs.update(swarm.store, made.id, made.meta.version, spec, WHO))
    found = swarm.store.secret(made.id)
    assert found is not None
    assert (dict(found.spec.annotations.labels), found.spec.data) == ({"a": "b"}, b"data")
    with pytest.raises(InvalidRequest, match="only updates to Labels are allowed") as refused:
        secrets_configs.update(
            swarm.store, made.id, found.meta.version, secret("key", b"replaced"), WHO
        )
    assert "replaced" not in str(refused.value)
    with pytest.raises(InvalidRequest, match="out of sequence"):
        secrets_configs.update(swarm.store, made.id, made.meta.version, spec, WHO)


def test_update_replaces_a_configs_labels_and_nothing_else(swarm: Swarm) -> None:
    def update(**fields) -> None:
        spec = api.ConfigSpec(**fields)
        swarm.commit(secrets_configs.update(swarm.store, made.id, made.meta.version, spec, WHO))

    spec = config("motd")
    spec.annotations.labels["old"] = "a"
    swarm.commit(secrets_configs.create(swarm.store, spec, swarm.ids, WHO))
    [made] = swarm.store.rows(api.Config)
    for fields in ({"annotations": {"name": "new"}}, {"template_driver": "golang"}):
        with pytest.raises(InvalidRequest, match="only updates to Labels"):
            update(**fields)
    spec.annotations.labels[""] = "a"
    with pytest.raises(InvalidRequest, match="config labels"):
        update(annotations=spec.annotations)
    with pytest.raises(InvalidRequest, match="config labels"):
        secrets_configs.create(swarm.store, spec, swarm.ids, WHO)
    update(annotations={"labels": {"new": "b"}})
    assert swarm.store.config(made.id).spec.annotations.labels == {"new": "b"}


@pytest.mark.parametrize(("mode", "warnings"), [(0, 0), (0o777, 0), (600, 1)])
def test_mode_is_kept_and_a_decimal_one_gets_a_warning(swarm: Swarm, mode, warnings) -> None:
    swarm.secret("key")
    key, spec = swarm.serve(), web("key")
    spec.task.container.secrets[0].file.mode = mode
    swarm.update(spec)
    stored = swarm.store.current_spec(key)
    assert stored.task.container.secrets[0].file.mode == mode
    assert len(find_warnings(swarm.store, stored)) == warnings


@pytest.mark.parametrize("target", ["a\0b", "/", ".", "/data"])
def test_target_must_be_a_file_without_another_mount(swarm: Swarm, target: str) -> None:
    swarm.secret("key")
    spec = web("key")
    spec.task.container.secrets[0].file.name = target
    spec.task.container.mounts.add(type=api.MOUNT_TYPE_TMPFS, target="/data/")
    with pytest.raises(InvalidRequest, match=r"not a valid file path|duplicate mount point"):
        service.create(swarm.store, spec, swarm.ids, WHO)


def test_a_service_gets_ids_names_and_targets(swarm: Swarm) -> None:
    made = swarm.secret("key")
    spec = swarm.store.spec(swarm.serve("key"), 1)
    assert spec is not None
    (reference,) = spec.task.container.secrets
    assert (reference.secret_id, reference.secret_name) == (made.id, "key")
    assert (reference.file.name, reference.file.mode) == ("key", 0o444)


def test_missing_reference_is_named_in_the_error(swarm: Swarm) -> None:
    swarm.secret("key")
    spec = web("a", "key")
    spec.task.container.secrets.add(secret_id="b")
    with pytest.raises(InvalidRequest, match="secrets not found: a, b") as refused:
        service.create(swarm.store, spec, swarm.ids, WHO)
    assert refused.value.code is ErrorCode.NOT_FOUND


def test_duplicate_target_is_rejected(swarm: Swarm) -> None:
    swarm.secret("one")
    swarm.secret("two")
    spec = web("one", "two")
    spec.task.container.secrets[0].file.name = "/run/secrets/two"
    with pytest.raises(InvalidRequest, match="'one' and 'two' have a conflicting target: 'two'"):
        service.create(swarm.store, spec, swarm.ids, WHO)


def test_secret_in_use_cannot_be_removed(swarm: Swarm) -> None:
    swarm.secret("key")
    racing = swarm.remove("key")
    swarm.serve("key")
    with pytest.raises(InvalidRequest, match="in use by the following service: web") as refused:
        swarm.remove("key")
    assert refused.value.code is ErrorCode.FAILED_PRECONDITION
    result = swarm.apply(racing)
    assert result.code == api.RESULT_IN_USE
    assert "secret 'key' is in use by the following service: web" in result.message
    swarm.update(web())
    swarm.commit(swarm.remove("key"))


def test_task_of_previous_spec_keeps_secret_in_use(swarm: Swarm) -> None:
    swarm.secret("key")
    service_id = swarm.serve("key")
    task = api.Task(id="t", service_id=service_id, revision=1, desired_state=api.TASK_STATE_RUNNING)
    draft = Draft(swarm.store)
    draft.create(task)
    swarm.commit(draft.transactions()[0])
    swarm.update(web())
    with pytest.raises(InvalidRequest, match="in use"):
        swarm.remove("key")
    stored = swarm.store.task("t")
    assert stored is not None
    stopped = api.Task()
    stopped.CopyFrom(stored)
    stopped.desired_state = api.TASK_STATE_SHUTDOWN
    draft = Draft(swarm.store)
    draft.replace(stopped)
    draft.replace(copy_with(swarm.store.service(service_id), stable_revision=0))
    for transaction in draft.transactions():
        swarm.commit(transaction)
    swarm.commit(swarm.remove("key"))


def test_previous_spec_keeps_secret_in_use_during_update(swarm: Swarm) -> None:
    swarm.secret("key")
    service_id = swarm.serve("key")
    swarm.update(web())
    for state in (api.UPDATE_STATE_UPDATING, api.UPDATE_STATE_PAUSED):
        set_update(swarm, service_id, state)
        with pytest.raises(InvalidRequest, match="in use by the following service: web"):
            swarm.remove("key")
    set_update(swarm, service_id, api.UPDATE_STATE_COMPLETED)
    swarm.commit(swarm.remove("key"))


def test_rollback_to_a_removed_secret_is_rejected(swarm: Swarm) -> None:
    swarm.secret("key")
    service_id = swarm.serve("key")
    swarm.update(web())
    swarm.commit(swarm.remove("key"))
    found = swarm.store.service(service_id)
    assert found is not None
    with pytest.raises(InvalidRequest, match="Service web can't return to revision"):
        service.rollback(swarm.store, service_id, found.meta.version, 0, WHO)


def set_update(swarm: Swarm, service_id: str, state: api.UpdateState.ValueType) -> None:
    found = swarm.store.service(service_id)
    assert found is not None
    changed = api.Service()
    changed.CopyFrom(found)
    changed.update.state = state
    draft = Draft(swarm.store)
    draft.replace(changed)
    swarm.commit(draft.transactions()[0])


def test_a_service_loses_to_a_removal_that_came_first(swarm: Swarm) -> None:
    swarm.secret("key")
    racing = service.create(swarm.store, web("key"), swarm.ids, WHO)
    swarm.commit(swarm.remove("key"))
    assert swarm.apply(racing).code == api.RESULT_NOT_FOUND


def test_snapshot_restores_secrets_and_their_users(swarm: Swarm) -> None:
    made = swarm.secret("key")
    swarm.serve("key")
    restored = Store.restore(swarm.store.snapshot(1, 1, api.ConfState()).pieces())
    assert restored.get_by_name(api.Secret, "key") == made
    assert restored.services_using(api.TABLE_SECRET, made.id) == ["web"]
