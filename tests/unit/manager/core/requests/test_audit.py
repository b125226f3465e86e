"""Tests for the audit log and for the text of its records."""

from collections.abc import Callable

import pytest

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster import users
from swarm.manager.core.controlapi.secrets import secrets_configs
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.errors import InvalidRequest, Refused, rejection_error, result_of
from swarm.manager.core.requests import audit, requests, rights
from swarm.manager.core.store import Store
from swarm.manager.core.store import audit as audit_log
from swarm.model.limits import AUDIT_DETAILS_BYTES_MAX, AUDIT_STACKS_MAX
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.time.durations import NS_PER_HOUR
from tests.support.cores.small_cluster import SmallCluster
from tests.support.cores.stacks_with_users import StacksWithUsers, named, spec_of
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
        "shop_web: image web:1 -> web:2, replicas 1 -> 3, arguments, environment changed"
    )
    spec.task.container.user = MARKER
    assert (
        write(cluster, lambda: service.update(store, row.id, 0, spec, ""))
        == "shop_web: user changed"
    )
    secret = api.SecretSpec(annotations=api.Annotations(name="shop_key"), data=MARKER.encode())
    details = write(cluster, lambda: secrets_configs.create(store, secret, cluster.ids, ""))
    assert details == "secret shop_key: created"
    assert {(*one.to_message().stacks,) for one in store.audit.all_records()} == {("shop",)}


def test_record_says_what_became_of_each_row() -> None:
    def change(row, **fields) -> api.Transaction:
        changed = copy_with(row)
        changed.MergeFrom(type(row)(**fields))
        return objects.replace(changed, "")

    cluster = StacksWithUsers()
    store, user = cluster.store, cluster.user_of(cluster.viewer)
    web, key = store.service_by_name("shop_web"), store.get_by_name(api.Secret, "bank_key")
    image, label = (
        store.get(api.Image, cluster.load_image(ROOT, "shop/a")),
        "image sha256:" + "0" * 12,
    )
    locked = change(store.cluster(), spec={"auto_lock": True}, secrets={"unlock_key": MARKER})
    move = api.Transfer(
        id="t", kind=api.TRANSFER_KIND_MOVE, owner={"name": "shop", "is_stack": True}
    )
    for transaction, stacks, details in (
        (api.Transaction(), "", "nothing changed"),
        (objects.delete_row(api.Image(id="gone"), ""), "", "nothing changed"),
        (api.Transaction(changes=[{"task_status": {}}]), "", "nothing changed"),
        (change(web), "shop", "shop_web"),
        (
            objects.create(api.RegistryLogin(stack="shop", registry="a", registry_auth=MARKER), ""),
            "shop",
            "login to a stored",
        ),
        (change(cluster.task_of("shop_web"), failures=1), "shop", "task shop_web.1"),
        (
            change(key, who="ann", spec={"annotations": named("", a="b")}),
            "bank",
            "secret bank_key: labels changed",
        ),
        (objects.delete_row(key, ""), "bank", "secret bank_key: removed"),
        (change(image, names=["bank/b:1"]), "bank", f"{label}: now named bank/b:1"),
        (objects.delete_row(image, ""), "shop", f"{label}: no longer named shop/a:latest, removed"),
        (change(user, tokens=[{"id": "new"}]), "", "user vi: token new created"),
        (change(user, spec={"stacks": ["shop"]}), "", "user vi: now viewer of shop"),
        (
            change(store.node("n1"), spec={"role": api.NODE_ROLE_MANAGER}),
            "",
            "node n1: becomes a manager",
        ),
        (change(store.cluster(), registry={"hosts": ["a"]}), "", "cluster: hosts changed"),
        (locked, "", "cluster: auto lock, unlock key changed"),
        (objects.create(move, ""), "shop", "move of stack shop"),
    ):
        record = audit.describe_transaction(store, ROOT, transaction)
        assert (record.stacks, record.details) == (stacks.split(), details)


def test_move_between_stacks_is_recorded_for_both() -> None:
    cluster, spec = StacksWithUsers(), spec_of("shop_web")
    spec.annotations.labels[STACK_LABEL] = "bank"
    move = service.update(cluster.store, cluster.id_of("shop_web"), 0, spec, "")
    assert audit.describe_transaction(cluster.store, ROOT, move).stacks == ["bank", "shop"]


def test_record_of_too_many_stacks_is_only_for_admins(cluster: SmallCluster) -> None:
    for count, kept in (AUDIT_STACKS_MAX, AUDIT_STACKS_MAX), (AUDIT_STACKS_MAX + 1, 0):
        rows = (api.Volume(id=str(n), name=f"s{n}_data") for n in range(count))
        record = audit.describe_transaction(cluster.store, ROOT, objects.create_all(rows, ""))
        assert (len(record.stacks), record.details.count("created")) == (kept, count)
    for caller, is_visible in (ROOT, True), (rights.identify_name(cluster.store, "guest"), False):
        assert audit.may_read(rights.user_of(cluster.store, caller), record) is is_visible


def test_access_to_data_is_recorded() -> None:
    def describe(request) -> str | None:
        record = audit.describe_call(cluster.store, copy_with(ROOT, method="Attach"), request)
        assert record is None or record.action == "attach"
        return record and record.details

    cluster = StacksWithUsers()
    task_id = cluster.task_of("shop_web").id
    for request, details in (
        (api.AttachInput(start={"reference": cluster.id_of("shop_web")}), "shop_web"),
        (api.ReadFilesRequest(task_id=task_id), "from shop_web.1"),
        (api.ReadFilesRequest(task_id=task_id, stat_only=True), None),
        (api.WriteFilesRequest(task_id=task_id), "to shop_web.1"),
        (api.WriteFilesRequest(data=b"more"), None),
        (api.ReadFilesRequest(volume={"name": "data"}), "from volume data"),
        (api.WriteFilesRequest(volume={"name": "data"}), "to volume data"),
        (api.ReadRootRequest(task_id=task_id), "shop_web.1"),
        (api.SaveImageRequest(references=["a", "b"]), "a, b"),
        (api.PushImageRequest(reference="a"), "a"),
        (api.BuildImageRequest(settings={"names": ["a"]}), "started: a"),
        (api.BuildImageRequest(), None),
        (
            api.RemoveVolumesRequest(volumes=[{"name": "a"}, {"generation_id": "k"}]),
            "a, generation k",
        ),
        (api.ReadBackupRequest(name="db", path="data/a"), "from db:data/a"),
        (api.PruneBackupsRequest(name="db"), "db: all ended series"),
        (api.BackupRequest(), "the cluster's state and keys"),
        (api.JoinTokensRequest(), "shown"),
        (api.UnlockKeyRequest(), None),
    ):
        assert describe(request) == details
    locked = copy_with(cluster.store.cluster())
    locked.spec.auto_lock = True
    cluster.apply([objects.replace(locked, "")])
    assert describe(api.UnlockKeyRequest()) == "shown"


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
    longest = "a" * AUDIT_DETAILS_BYTES_MAX
    assert audit.describe_refusal(cluster.store, ROOT, None, longest).details == longest
    cut = audit.describe_refusal(cluster.store, ROOT, None, longest + "a").details
    assert cut == f"{longest[4:]} ..."


def test_forwarded_port_is_recorded() -> None:
    cluster = StacksWithUsers()
    start = api.AttachStart(reference=cluster.task_of("shop_web").id, port=5432)
    record = audit.describe_call(cluster.store, ROOT, api.AttachInput(start=start))
    assert (record.action, record.details) == ("port-forward", "shop_web.1: port 5432")
    assert record.stacks == ["shop"]


def test_refusal_names_its_object_and_stack() -> None:
    cluster = StacksWithUsers()
    key, spec = cluster.id_of("bank_db"), {"annotations": named("bank_new")}
    for method, request, action, prefix in (
        ("RemoveStack", api.RemoveStackRequest(name="bank"), "stack rm", "bank: "),
        ("UpdateService", api.UpdateServiceRequest(service_id=key), "service update", "bank_db: "),
        ("CreateService", api.CreateServiceRequest(spec=spec), "service create", ""),
        ("CreateSecret", api.CreateSecretRequest(spec=spec), "secret create", ""),
        ("Attach", api.AttachInput(start={"reference": key}), "attach", ""),
        ("Attach", api.AttachInput(start={"reference": key, "exec": {}}), "exec", ""),
        ("Attach", api.AttachInput(start={"reference": key, "port": 80}), "port-forward", ""),
    ):
        caller = copy_with(cluster.viewer, method=method)
        record = audit.describe_refusal(cluster.store, caller, request, "Vi may not")
        assert (record.action, record.details) == (action, f"{prefix}Vi may not")
        assert (record.refused, record.stacks) == (True, ["bank"])


def test_stored_refusal_keeps_its_summary_apart() -> None:
    error = rejection_error(result_of(Refused("Vi may not use a. b", "Ask an admin.")))
    assert error.summary == "Vi may not use a. b"
    assert error.message == "Vi may not use a. b. Ask an admin."


def test_token_of_a_removed_user_is_refused_and_recorded(cluster: SmallCluster) -> None:
    ann, store = add_admin(cluster, "ann"), cluster.store
    write(cluster, lambda: objects.remove(store, api.User, ann.user_id, ""))
    with pytest.raises(InvalidRequest, match="Your token has been revoked"):
        rights.user_of(store, ann)
    record = audit.describe_refusal(store, rights.identify_token(store, "annkey"), None, "")
    assert record.details == "No user has the token annkey"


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


def test_former_stack_sees_no_later_change_of_a_service(cluster: SmallCluster) -> None:
    store, spec = cluster.store, cluster.spec(0)
    spec.annotations.name = "shop_web"
    write(cluster, lambda: service.create(store, spec, cluster.ids, ""))
    [row] = store.services()
    spec.annotations.labels[STACK_LABEL] = "bank"
    for number in range(100):
        if store.spec(row.id, 1) is not None:
            spec.task.container.image = f"web:{number}"
            write(cluster, lambda: service.update(store, row.id, 0, spec, ""))
    assert store.spec(row.id, 1) is None
    assert "shop" not in store.audit.all_records()[-1].to_message().stacks


def test_bookkeeping_is_hidden_unless_it_is_refused(cluster: SmallCluster) -> None:
    store, caller = cluster.store, copy_with(ROOT, method="RecordAdvice")
    assert audit.is_bookkeeping(audit.describe_transaction(store, caller, api.Transaction()))
    assert not audit.is_bookkeeping(audit.describe_refusal(store, caller, None, ""))


def test_removal_of_a_volume_is_only_started(cluster: SmallCluster) -> None:
    caller = copy_with(ROOT, method="RemoveVolumes")
    request = api.RemoveVolumesRequest(volumes=[{"name": "a"}])
    assert audit.describe_call(cluster.store, caller, request).result == api.AUDIT_RESULT_STARTED
