"""Tests for the audit log and for the text of its records."""

from collections.abc import Callable

import pytest

from swarm import api
from swarm.manager.core import audit, requests, rights
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Store
from swarm.manager.core.store import audit as audit_log
from swarm.manager.core.validate import secrets_configs, service, users
from swarm.model.limits import AUDIT_DETAILS_BYTES_MAX
from swarm.model.messages import copy_with
from swarm.model.units import NS_PER_HOUR
from tests.support.small_cluster import SmallCluster
from tests.support.users import ROOT

MARKER = "hunter2"


@pytest.fixture
def cluster() -> SmallCluster:
    return SmallCluster()


def write(cluster: SmallCluster, build: Callable[[], api.Transaction], caller=ROOT) -> str:
    """Commit a request, and return the details of its record."""
    transaction = next(requests.commit("", lambda: cluster.store, build, caller, 0))
    assert [result.code for result in cluster.apply([transaction]).results] == [api.RESULT_OK]
    return cluster.store.audit.all_records()[-1].to_message().details


def add_admin(cluster: SmallCluster, name: str) -> api.Caller:
    spec = api.UserSpec(annotations=api.Annotations(name=name), role=api.USER_ROLE_ADMIN)
    token = users.new_token(f"{name}key", api.TokenRequest(lifetime_ns=NS_PER_HOUR), 0, "root")
    details = write(cluster, lambda: users.create(cluster.store, spec, token, cluster.ids))
    assert details == f"user {name}: created as admin, token {name}key created"
    return rights.identify_token(cluster.store, token.id)


def test_record_names_fields_but_only_harmless_values(cluster: SmallCluster) -> None:
    store, spec = cluster.store, api.ServiceSpec(annotations=api.Annotations(name="shop_web"))
    spec.task.container.image, spec.replicated.replicas = "web:1", 1
    created = write(cluster, lambda: service.create(store, spec, cluster.ids, ""))
    assert created == "shop_web: created with image web:1"
    spec.task.container.image, spec.replicated.replicas = "web:2", 3
    spec.task.container.env.append(f"PASSWORD={MARKER}")
    spec.task.container.args.append(MARKER)
    [row] = store.services()
    assert write(cluster, lambda: service.update(store, row.id, 0, spec, "")) == (
        "shop_web: image web:1 -> web:2, replicas 1 -> 3, args, env changed"
    )
    secret = api.SecretSpec(annotations=api.Annotations(name="shop_key"), data=MARKER.encode())
    details = write(cluster, lambda: secrets_configs.create(store, secret, cluster.ids, ""))
    assert details == "secret shop_key: created"
    assert {(*one.to_message().stacks,) for one in store.audit.all_records()} == {("shop",)}


@pytest.mark.parametrize("command", [["psql", MARKER], [f"psql {MARKER}"], [f"psql={MARKER}"]])
def test_record_of_exec_has_only_the_program(cluster: SmallCluster, command: list[str]) -> None:
    start = api.AttachStart(reference="db", exec=api.ExecCommand(command=command, env=[MARKER]))
    caller = copy_with(ROOT, method="Attach")
    record = audit.describe_call(cluster.store, caller, api.AttachInput(start=start))
    assert record is not None
    assert (record.action, record.details) == ("exec", "db: psql")
    assert audit.describe_call(cluster.store, caller, api.AttachInput(stdin=b"x")) is None


def test_record_is_short_and_has_no_control_characters(cluster: SmallCluster) -> None:
    details = audit.describe_refusal(cluster.store, ROOT, None, "\x1b[2J\n" + "ä" * 999).details
    assert len(details.encode()) <= AUDIT_DETAILS_BYTES_MAX
    assert details.isprintable()


def test_refusal_names_its_object(cluster: SmallCluster) -> None:
    caller, request = copy_with(ROOT, method="RemoveStack"), api.RemoveStackRequest(name="blog")
    record = audit.describe_refusal(cluster.store, caller, request, "Vic may not. Ask an admin.")
    assert (record.action, record.details) == ("stack rm", "blog: Vic may not")


def test_write_that_races_a_revocation_leaves_nothing(cluster: SmallCluster) -> None:
    ann, store = add_admin(cluster, "ann"), cluster.store
    attempts = requests.commit("r", lambda: store, api.Transaction, ann, 0)
    late = next(attempts)
    write(cluster, lambda: users.remove_token(store, "annk", "root"))
    [result] = cluster.apply([late]).results
    with pytest.raises(InvalidRequest, match="Your token has been revoked"):
        attempts.send(result)
    assert store.audit.last_number == 2


def test_token_expires_by_the_stores_record(cluster: SmallCluster) -> None:
    ann = add_admin(cluster, "ann")
    assert rights.user_of(cluster.store, ann, NS_PER_HOUR - 1).id == ann.user_id
    with pytest.raises(InvalidRequest, match="Your token expired at 1970-01-01 01:00 UTC"):
        rights.user_of(cluster.store, ann, NS_PER_HOUR)


def append(store: Store, user_id: str, count: int) -> None:
    record = api.AuditRecord(caller=api.Caller(user_id=user_id))
    store.apply(0, 1, api.LogPayload(transactions=[api.Transaction(audit=record)] * count))


def test_flood_pushes_out_only_its_authors_records() -> None:
    store = Store()
    append(store, "admin", 1_000)
    append(store, "deployer", 60_000)
    authors = [record.author for record in store.audit.all_records()]
    assert (authors.count("admin"), len(authors)) == (1_000, 50_000)


def test_restored_log_forgets_the_same_records(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit_log, "AUDIT_RECORDS_MAX", 4)
    store = Store()
    for author in "abaabbcacbdd":
        restored = Store.restore(store.snapshot(0, 0, api.ConfState()).pieces())
        for one in (store, restored):
            append(one, author, 1)
        assert restored.audit.all_records() == store.audit.all_records()


@pytest.mark.parametrize(
    ("author", "stacks", "is_visible"),
    [("d", [], True), ("a", ["shop"], True), ("a", ["bank", "shop"], False), ("a", [], False)],
)
def test_user_reads_own_records_and_those_of_own_stacks(author, stacks, is_visible) -> None:
    user = api.User(id="d", spec=api.UserSpec(role=api.USER_ROLE_VIEWER, stacks=["shop"]))
    record = api.AuditRecord(caller=api.Caller(user_id=author), stacks=stacks)
    assert audit.may_read(user, record) is is_visible
