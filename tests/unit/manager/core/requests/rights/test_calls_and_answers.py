"""A user calls only the methods of their role, and sees only listed fields of other stacks."""

from unittest.mock import AsyncMock, Mock, patch

import pytest
from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from swarm import api
from swarm.api.v1.control_pb2 import DESCRIPTOR
from swarm.client.operations.names import random_name
from swarm.manager.api.calls.authorization import CONTROL_METHODS
from swarm.manager.api.calls.views import task_view
from swarm.manager.api.services.stacks import StackMethods
from swarm.manager.core.controlapi import objects, ownership
from swarm.manager.core.controlapi.cluster import users
from swarm.manager.core.controlapi.data import visible_data
from swarm.manager.core.controlapi.events.cluster_events import events_of
from swarm.manager.core.controlapi.images.logins import attach_login
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.errors import InvalidRequest, Refused
from swarm.manager.core.requests import audit, rights
from swarm.manager.core.requests.rights import calls, visible_fields
from swarm.model.images.reference import short_name
from swarm.model.limits import NAME_LENGTH_MAX
from swarm.model.messages import copy_with
from swarm.model.stacks.project_files import files_image_name
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.transfers import STATE_REPOSITORY
from tests.support.cores.stacks_with_users import (
    MARKER,
    StacksWithUsers,
    named,
    spec_of,
    stack_request,
)
from tests.support.users import ROOT

METHODS = DESCRIPTOR.services_by_name["Control"].methods_by_name
_METHOD_BY_REQUEST = {method.input_type: name for name, method in METHODS.items()}
SHOP, BANK = ({"name": name, "is_stack": True} for name in ("shop", "bank"))
DATA = "task {container {mounts {type: MOUNT_TYPE_VOLUME source: '%s' target: '/%s'}}}"


@pytest.fixture
def cluster() -> StacksWithUsers:
    return StacksWithUsers()


def call(cluster: StacksWithUsers, request: Message, caller: api.Caller | None = None) -> Message:
    cluster.call(caller or cluster.deployer, _METHOD_BY_REQUEST[request.DESCRIPTOR], request)
    return request


def assert_refused(cluster: StacksWithUsers, *requests: Message) -> None:
    for request in requests:
        with pytest.raises(Refused, match="User ci may not"):
            call(cluster, request)


def entries_of(task_id: str) -> list[Message]:
    types = (api.ReadFilesRequest, api.WriteFilesRequest, api.ReadRootRequest)
    types += (api.CommitContainerRequest, api.ListProcessesRequest)
    attach = api.AttachInput(start=api.AttachStart(reference=task_id))
    forward = api.AttachInput(start=api.AttachStart(reference=task_id, port=5432))
    return [attach, forward, *(request(task_id=task_id) for request in types)]


def test_every_method_has_a_lowest_role() -> None:
    assert set(calls.LOWEST_ROLE) == set(CONTROL_METHODS)


def test_method_above_the_role_or_unlisted_is_refused(cluster: StacksWithUsers) -> None:
    for caller, method in (cluster.viewer, "SaveImage"), (cluster.deployer, "NewMethod"):
        with pytest.raises(Refused, match="needs the role"):
            cluster.call(caller, method, api.SaveImageRequest())


@pytest.mark.parametrize(
    "change",
    [
        lambda row: setattr(row.spec, "role", api.USER_ROLE_ADMIN),
        lambda row: row.tokens.add(id="new"),
        lambda row: row.tokens.add(id="cikey", expires_at_ns=2**62),
    ],
)
def test_revocation_can_change_nothing_else(cluster: StacksWithUsers, change) -> None:
    transaction = users.remove_token(cluster.store, "cikey", "ci")
    user = cluster.user_of(cluster.deployer)
    rights.check_transaction(cluster.store, user, transaction)
    change(transaction.changes[0].replace.user)
    with pytest.raises(Refused):
        rights.check_transaction(cluster.store, user, transaction)


def test_viewer_revokes_one_token_and_keeps_the_other(cluster: StacksWithUsers) -> None:
    store, lost = cluster.store, cluster.viewer
    token = users.new_token("spare", api.TokenRequest(), cluster.now_ns, "root")
    cluster.write(ROOT, lambda: users.add_token(store, lost.user_id, token))
    spare = rights.identify_token(store, "spare")
    call(cluster, api.RemoveTokenRequest(reference="vikey"), spare)
    cluster.write(spare, lambda: users.remove_token(store, "vikey", "vi"))
    assert cluster.user_of(spare).tokens == [token]
    with pytest.raises(InvalidRequest, match="has been revoked"):
        cluster.user_of(lost)


def test_visitor_of_a_dashboard_has_the_rights_of_its_name(cluster: StacksWithUsers) -> None:
    request = api.StackHistoryRequest(name="shop")
    call(cluster, request, rights.identify_name(cluster.store, "ci"))
    with pytest.raises(Refused, match=r"User eve may not .* Ask an admin for the stack"):
        call(cluster, request, rights.identify_name(cluster.store, "eve"))


def test_revocation_of_a_foreign_token_is_refused(cluster: StacksWithUsers) -> None:
    assert_refused(cluster, api.RemoveTokenRequest(reference="vikey"))
    own, foreign = (users.remove_token(cluster.store, key, "ci") for key in ("cikey", "vikey"))
    own.MergeFrom(foreign)
    for transaction in (own, foreign):
        with pytest.raises(Refused):
            rights.check_transaction(cluster.store, cluster.user_of(cluster.deployer), transaction)


def test_call_that_names_another_stack_is_refused(cluster: StacksWithUsers) -> None:
    key, task_id = cluster.id_of("bank_db"), cluster.task_of("bank_db").id
    secret_id = cluster.store.get_by_name(api.Secret, "bank_key").id
    requests = [
        stack_request("bank"),
        api.PlanRequest(changes=[api.PlannedChange(deploy_stack=stack_request("bank"))]),
        api.UpdateSecretRequest(secret_id=secret_id),
        api.UpdateServiceRequest(service_id=key),
        api.RemoveServiceRequest(reference=key[:6]),
        api.EndCanariesRequest(stack="bank"),
        api.RecordAdviceRequest(name="bank"),
        api.EndCanariesRequest(service="bank_db"),
        api.StackHistoryRequest(name="bank"),
        api.ServiceHistoryRequest(reference="bank_db"),
        api.ServiceLogsRequest(references=["shop_web", "bank_db.1"]),
        api.ServiceLogsRequest(references=["shop_web"], all_services=True),
        api.ExplainRequest(task=task_id),
        api.StopContainerRequest(id=task_id),
        api.KillContainerRequest(task_id=task_id),
        api.RemoveVolumesRequest(volumes=[api.VolumePlace(name="bank_data")]),
        api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESET, volumes=["bank_data"]),
        api.LeaveVolumesRequest(service="bank_db"),
        api.ListBackupsRequest(name="bank_data"),
        api.ListBackupsRequest(name="bank"),
        api.ReadBackupRequest(name="bank"),
        api.ReadFilesRequest(volume={"name": "bank_data"}),
        api.WriteFilesRequest(volume={"name": "bank_data"}),
        api.CreateTransferRequest(name="shop", as_name="bank"),
        api.CopyStackRequest(stack="shop", as_name="bank"),
        api.CopyStackRequest(stack="bank", as_name="shop"),
        api.ExplainRequest(service="bank_db"),
        api.PushImageRequest(reference="bank/db"),
        api.CreateTransferRequest(kind=api.TRANSFER_KIND_IMPORT, name="-", as_name="bank_data"),
        api.BuildImageRequest(settings=api.BuildSettings(names=["bank/db"])),
        *entries_of(task_id),
    ]
    assert_refused(cluster, *requests)
    assert all("bank" in rights.stacks_named_by(cluster.store, one) for one in requests)


def test_call_that_reaches_beyond_stacks_is_refused(cluster: StacksWithUsers) -> None:
    assert_refused(
        cluster,
        api.PlanRequest(changes=[api.PlannedChange(remove_node=api.RemoveNodeRequest())]),
        api.WatchRequest(tables=[api.TABLE_TASK, api.TABLE_USER]),
        api.PlanRequest(changes=[api.PlannedChange(update_node=api.UpdateNodeRequest())]),
        api.PruneImagesRequest(),
        api.PruneImagesRequest(only_caches=True, image_ids=["a"]),
        api.CreateTransferRequest(kind=api.TRANSFER_KIND_STATE_BACKUP),
        api.PullImageRequest(reference="postgres:16"),
        api.RemoveVolumesRequest(volumes=[api.VolumePlace(name="shop_/../bank_data")]),
        api.ListBackupsRequest(name=STATE_REPOSITORY),
        api.ListProcessesRequest(task_id=cluster.task_of("shop_web").id, ps_args="-eo ppid=PID"),
    )


def test_call_within_own_stacks_is_allowed(cluster: StacksWithUsers) -> None:
    for request in (
        api.PlanRequest(changes=[api.PlannedChange(deploy_stack=stack_request("shop"))]),
        api.WatchRequest(tables=[api.TABLE_TASK]),
        api.PruneImagesRequest(image_ids=["a"]),
        api.PullImageRequest(reference="shop/web:1"),
        api.CheckRegistryAccessRequest(),
        api.CheckRegistryAccessRequest(push_name="shop/web"),
        api.EndCanariesRequest(service="shop_web"),
        api.RemoveVolumesRequest(volumes=[api.VolumePlace(name="shop_data")]),
        api.CreateTransferRequest(kind=api.TRANSFER_KIND_MOVE, name="shop_data"),
        api.ExplainRequest(node="n1"),
        api.AttachInput(stdin=b"more"),
        api.WriteFilesRequest(data=b"more"),
        api.BuildImageRequest(),
    ):
        assert call(cluster, copy_with(request)) == request


def add_dataset(cluster: StacksWithUsers, owner: dict, *names: str, node_id: str = "n1") -> str:
    """Store a dataset with these volumes, and return the id of its generation."""
    key, volumes = cluster.ids.new(), [{"name": name} for name in names]
    generation = api.Generation(id=key, incarnation=cluster.store.incarnation)
    cluster.add_rows(
        api.Dataset(id=key, owner=owner, node_id=node_id, volumes=volumes, generation=generation)
    )
    return key


@pytest.mark.parametrize("owner", [SHOP, BANK, {"name": "shop"}])
def test_data_belongs_to_the_owner_of_its_dataset(cluster: StacksWithUsers, owner: dict) -> None:
    key = add_dataset(cluster, owner, "pr-1_d")
    for request in (
        api.ListBackupsRequest(name=owner["name"]),
        api.ListBackupsRequest(name="pr-1_d"),
        api.ReadBackupRequest(name="pr-1_d"),
        api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, name="pr-1_d"),
        api.CreateTransferRequest(kind=api.TRANSFER_KIND_RETURN, name=key),
        api.RemoveVolumesRequest(volumes=[{"generation_id": key, "node_id": "n1"}]),
    ):
        (call if owner == SHOP else assert_refused)(cluster, request)


@pytest.mark.parametrize(
    "kind", [api.ReadFilesRequest, api.WriteFilesRequest, api.CompareFilesRequest]
)
def test_volume_cp_reaches_no_folder_of_a_node(cluster: StacksWithUsers, kind) -> None:
    volumes = [{"name": "shop_data"}, {"name": "shop_bound", "device": "/etc/cron.d"}]
    cluster.add_rows(api.Dataset(id="d", owner=SHOP, node_id="n1", volumes=volumes))
    assert call(cluster, kind(volume={"name": "shop_data"})).volume.node_id == "n1"
    bound = kind(volume={"name": "shop_bound"})
    assert_refused(cluster, bound, kind(volume={"name": "/etc"}), kind(volume={}))
    call(cluster, bound, cluster.add_user("ops", stacks=["shop"], host_access=True))


def test_other_stacks_volume_closes_a_datasets_backups(cluster: StacksWithUsers) -> None:
    add_dataset(cluster, SHOP, "bank_data")
    call(cluster, api.ListBackupsRequest(name="shop"))
    restore = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESTORE, name="shop", as_name="pr-1")
    assert_refused(cluster, api.ReadBackupRequest(name="shop"), restore)


def test_volume_of_a_container_belongs_to_its_owner(cluster: StacksWithUsers) -> None:
    def remove(digit: str, *owners: dict) -> Message:
        for node_id, owner in zip(("n1", "n2"), owners, strict=False):
            add_dataset(cluster, owner, digit * 64, node_id=node_id)
        return api.RemoveVolumesRequest(volumes=[api.VolumePlace(name=digit * 64)])

    call(cluster, remove("1", SHOP))
    call(cluster, remove("2", {"name": "shop_old"}))
    assert_refused(cluster, remove("3", BANK), remove("4", SHOP, BANK), remove("5"))


def test_deployer_enters_only_tasks_within_the_table(cluster: StacksWithUsers) -> None:
    old = cluster.task_of("shop_web")
    cluster.deploy(ROOT, "shop", spec_of("shop_web", "task {container {host_pid: true}}"))
    assert_refused(cluster, *entries_of(cluster.task_of("shop_web").id))
    for request in entries_of(old.id):
        call(cluster, request)
    cluster.change_node("n1", lambda node: setattr(node.description.engine, "runtime", "process"))
    assert_refused(cluster, *entries_of(old.id))
    call(cluster, api.ServiceLogsRequest(references=["shop_web"]))
    trusted = cluster.add_user("ops", stacks=["shop"], host_access=True)
    call(cluster, api.ReadFilesRequest(task_id=old.id), trusted)
    cluster.add_rows(api.Task(id="specless", service_id=old.service_id, revision=9))
    assert_refused(cluster, *entries_of("specless"))


def test_checked_request_cannot_lead_elsewhere(cluster: StacksWithUsers) -> None:
    key, task_id = cluster.id_of("shop_web"), cluster.task_of("shop_web").id
    logs = call(cluster, api.ServiceLogsRequest(references=["shop_web", "shop_web.1"]))
    assert logs.references == [key, task_id]
    assert call(cluster, api.ExplainRequest(task="shop_web.1")).task == task_id
    assert call(cluster, api.ServiceHistoryRequest(reference="shop_web")).reference == key
    start = api.AttachStart(reference="shop_web")
    assert call(cluster, api.AttachInput(start=start)).start.reference == key
    with pytest.raises(InvalidRequest, match="not found"):
        call(cluster, api.ServiceLogsRequest(references=["bank_later"]))
    queries = [api.ImageQuery(service_name=name) for name in ("shop_web", "bank_db")]
    resolved = call(cluster, api.ResolveImagesRequest(queries=queries))
    assert [query.service_name for query in resolved.queries] == ["shop_web", ""]
    build = call(cluster, api.BuildImageRequest(settings=api.BuildSettings(confined_user_id="x")))
    assert build.settings.confined_user_id == cluster.deployer.user_id
    trusted = cluster.add_user("ops", stacks=["shop"], host_access=True)
    assert not call(cluster, build, trusted).settings.confined_user_id
    tag = api.TagImageRequest(target="shop/web:1", build_digests=["abc", "bank/db def"])
    assert call(cluster, call(cluster, tag)).build_digests == ["shop/web abc", "shop/web def"]


@pytest.mark.parametrize("stack", ["shop", "Shop", "shop.example.com", "shop_", "library"])
def test_image_of_sent_files_belongs_to_its_stack(cluster: StacksWithUsers, stack: str) -> None:
    name = short_name(files_image_name(stack, "./site"))
    assert ownership.stack_of_image_name(cluster.store, name) == stack


def test_long_name_causes_little_work(cluster: StacksWithUsers, monkeypatch) -> None:
    asked: list[str] = []
    monkeypatch.setattr(ownership, "users_of_stack", lambda _, stack: asked.append(stack) or ())
    assert_refused(cluster, api.CheckRegistryAccessRequest(push_name="a-" * 5_000))
    assert len(asked) < NAME_LENGTH_MAX
    with pytest.raises(InvalidRequest, match="not found"):
        call(cluster, api.ServiceLogsRequest(references=["shop_web." + "1" * 5_000]))


async def test_reused_request_id_reveals_no_other_stack(cluster: StacksWithUsers) -> None:
    async def propose(transaction: api.Transaction) -> api.Result:
        return cluster.apply([transaction]).results[0]

    async def on_leader(context, request, here, _method):
        return await here(request, context.caller)

    data = DATA % ("bank_data", "a")
    cluster.deploy(ROOT, "bank", spec_of("bank_db", data), spec_of("bank_twin", data))
    manager = Mock(store=cluster.store, propose=propose)
    methods, context = (
        StackMethods(manager, Mock(on_leader=on_leader), Mock()),
        Mock(caller=cluster.deployer),
    )
    # The second request is neither built nor checked, because its id already has a result.
    for name in ("shop_web", "bank_db"):
        request = stack_request("shop", spec_of(name))
        request.request_id = "same"
        answer = await methods.DeployStack(request, context)
    assert "bank" not in str(answer)


async def test_release_list_hides_other_stacks_details(cluster: StacksWithUsers) -> None:
    methods = StackMethods(Mock(store=cluster.store), Mock(), Mock())
    with patch.object(StackMethods, "read", AsyncMock()):
        answer = await methods.ListReleases(api.ListReleasesRequest(), Mock())
    for view in answer.releases:
        view.release.commit.subject = view.release.result.reason = MARKER
    bank, shop = cluster.show(cluster.deployer, answer).releases
    assert (bank.release.stack, bank.release.number) == ("bank", 1)
    assert (MARKER in str(bank), MARKER in str(shop)) == (False, True)


@pytest.mark.parametrize("labels", [{}, {STACK_LABEL: "shop"}])
def test_deployer_stores_a_login_for_a_new_service(cluster: StacksWithUsers, labels) -> None:
    spec = spec_of("shop_job")
    spec.annotations.labels.update(labels)
    made = service.create(cluster.store, spec, cluster.ids, "ci")
    cluster.write(cluster.deployer, lambda: attach_login(cluster.store, made, spec, "login"))
    assert cluster.store.registry_auth(cluster.id_of("shop_job"), spec) == "login"
    foreign = objects.create(api.RegistryLogin(id="stack/bank@a", stack="bank"), "ci")
    with pytest.raises(Refused):
        rights.check_transaction(cluster.store, cluster.user_of(cluster.deployer), foreign)


def test_signal_that_changes_no_row_is_recorded(cluster: StacksWithUsers) -> None:
    task_id = cluster.task_of("shop_web").id
    status = api.TaskStatus(state=api.TASK_STATE_RUNNING)
    change = api.Change(task_status=api.TaskStatusChange(task_id=task_id, status=status))
    cluster.apply([api.Transaction(changes=[change])])
    request = api.KillContainerRequest(task_id=task_id, signal="STOP")
    record = audit.describe_call(cluster.store, cluster.deployer, request)
    assert (record.stacks, record.details) == (["shop"], "shop_web.1: signal STOP")
    request.signal = "KILL"  # Its transaction has the record.
    assert audit.describe_call(cluster.store, cluster.deployer, request) is None


def test_deployer_imports_only_own_volumes(cluster: StacksWithUsers) -> None:
    def copy(source: str, name: str = "shop_new") -> Message:
        return api.CreateTransferRequest(kind=api.TRANSFER_KIND_IMPORT, name=source, as_name=name)

    add_dataset(cluster, SHOP, "shop_data", "/shop_data")
    add_dataset(cluster, BANK, "bank_data")
    call(cluster, copy("shop_data"))
    call(cluster, copy("-"))
    others = map(copy, ["n1:bank_data", "n1:/shop_data", "n1:shop_unknown"])
    assert_refused(cluster, copy("shop_data", "bank_new"), *others)


def test_transfer_touches_only_own_volumes_and_services(cluster: StacksWithUsers) -> None:
    def create(*names: str, caller: api.Caller = cluster.deployer, **fields) -> None:
        fields = {"kind": api.TRANSFER_KIND_RESTORE, "owner": SHOP, "dataset_id": key} | fields
        row = api.Transfer(id=cluster.ids.new(), phase=api.TRANSFER_PHASE_DONE, **fields)
        row.volumes.extend(api.DatasetVolume(name=name) for name in names)
        cluster.write(caller, lambda: objects.create(row, ""))

    cluster.deploy(cluster.deployer, "shop", spec_of("shop_web", DATA % ("shop_data", "a")))
    key = cluster.task_of("shop_web").volumes[0].dataset_id
    create("shop_data", "a" * 64, backup={"id": "b", "owner": SHOP})
    assert cluster.store.audit.all_records()[-1].to_message().stacks == ["shop"]
    trusted = cluster.add_user("ops", stacks=["shop"], host_access=True)
    create("/srv", caller=trusted)
    for name, fields in (
        ("bank_data", {"caller": trusted}),
        ("/srv", {}),
        ("/srv", {"caller": trusted, "kind": api.TRANSFER_KIND_RETURN}),
        ("shop_data", {"owner": BANK}),
        ("shop_data", {"backup": {"id": "b", "owner": BANK}}),
        ("shop_data", {"by_drain": True}),
        ("shop_data", {"kind": api.TRANSFER_KIND_IMPORT, "sources": ["bank_data"]}),
    ):
        with pytest.raises(Refused):
            create(name, **fields)
    reader = spec_of("bank_web", DATA % ("shop_data", "a"))
    reader.task.container.mounts[0].read_only = True
    cluster.deploy(ROOT, "bank", reader)
    with pytest.raises(Refused, match="interrupt service bank_web"):
        create("shop_data")


def test_service_takes_its_tasks_to_another_stack(cluster: StacksWithUsers) -> None:
    task = cluster.task_of("shop_web")
    older = api.LogLine(task_id="gone", service_id=task.service_id, data=b"x")
    lines = api.ServiceLogsResponse(lines=[api.LogLine(task_id=task.id, data=b"x"), older])
    lines.is_searched, lines.notices[:] = True, ["Some lines are missing."]
    assert cluster.show(cluster.deployer, lines) == lines
    spec = cluster.store.spec(task.service_id, 1).__deepcopy__()
    spec.annotations.labels[STACK_LABEL] = "bank"
    cluster.update_service(task.service_id, spec)
    assert [line.data for line in cluster.show(cluster.deployer, lines).lines] == [b"", b""]
    assert_refused(cluster, *entries_of(task.id), api.LeaveVolumesRequest(service="shop_web"))


def test_other_stacks_show_no_field_of_another_version(cluster: StacksWithUsers) -> None:
    view = api.TaskView(task=cluster.task_of("bank_db"))
    unknown_field = b"\xba\x03" + bytes([len(MARKER)]) + MARKER.encode()
    view.task.status.MergeFromString(unknown_field)
    shown = cluster.show(cluster.deployer, api.ListTasksResponse(tasks=[view]))
    assert MARKER.encode() not in shown.SerializeToString()


def test_other_stacks_show_names_but_no_settings_or_errors(cluster: StacksWithUsers) -> None:
    for name in ("bank_db", "shop_web"):
        task = cluster.task_of(name)
        status = api.TaskStatus(state=api.TASK_STATE_FAILED, err=f"{name}:{MARKER}")
        change = api.Change(task_status=api.TaskStatusChange(task_id=task.id, status=status))
        cluster.apply([api.Transaction(changes=[change])])
    store = cluster.store
    tasks = api.ListTasksResponse(tasks=[task_view(task, store) for task in store.tasks()])
    events = api.EventsResponse(events=events_of(store.changes_kept(), store))
    for answer in (tasks, events):
        assert MARKER not in str(cluster.show(cluster.viewer, answer))
        shown = str(cluster.show(cluster.deployer, answer))
        assert shown.count(MARKER) == shown.count(f"shop_web:{MARKER}") == 1
        assert "bank_db" in shown


def answers_about(cluster: StacksWithUsers, name: str) -> list[Message]:
    """Return answers that have the marker in a private detail of the service or its stack."""
    key, stack = cluster.id_of(name), name.partition("_")[0]
    spec = spec_of(
        name, f"annotations {{labels {{key: 'swarm.snapshot.before' value: '{MARKER}'}}}}"
    )
    config = cluster.store.get_by_name(api.Config, f"{stack}_conf")
    transfer = api.Transfer(id=name, owner={"name": f"{stack}_data"}, error=MARKER)
    of_stack = api.Transfer(owner={"name": stack, "is_stack": True}, error=MARKER)
    cluster.add_rows(transfer)
    standby = api.StandbyView(hostname="n2", copy_age_ns=1, problem=MARKER)
    failed = api.Task(service_id=key, status={"err": MARKER})
    return [
        api.ListServicesResponse(services=[{"spec": spec}]),
        api.WatchResponse(events=[{"object": {"config": config}}]),
        api.WatchResponse(events=[{"object": {"task": failed}}]),
        api.ExplainResponse(node={}, placed=[{"task": failed}]),
        api.ListVolumesResponse(volumes=[{"name": f"{stack}_data", "mountpoint": MARKER}]),
        api.ListVolumesResponse(volumes=[{"name": f"{stack}_data", "standby": standby}]),
        api.ListTransfersResponse(transfers=[{"transfer": transfer}]),
        api.ListTransfersResponse(transfers=[{"transfer": of_stack}]),
        api.WatchProblemsResponse(
            problems=[{"subject": "service", "subject_id": key, "text": MARKER}]
        ),
        event("service", key, pending=MARKER),
        event("transfer", name, error=MARKER),
    ]


def event(kind: str, key: str, **attributes: str) -> Message:
    return api.EventsResponse(events=[api.ClusterEvent(kind=kind, id=key, attributes=attributes)])


def test_details_are_shown_only_in_own_stacks(cluster: StacksWithUsers) -> None:
    for answer in answers_about(cluster, "shop_web"):
        assert cluster.show(cluster.deployer, answer) == answer
    copies = api.DataReport(copy_errors={"dataset": MARKER})
    for answer in (
        *answers_about(cluster, "bank_db"),
        event("task", "t", service="bank_removed", error=MARKER),
        api.ListNodesResponse(nodes=[{"node": {"description": {"data": copies}}}]),
        event("container", "c", **{"service": "shop_web", "swarm.snapshot.after": MARKER}),
    ):
        assert MARKER not in str(cluster.show(cluster.deployer, answer))


def test_viewer_gets_public_answers_unchanged(cluster: StacksWithUsers) -> None:
    spec = api.ServiceSpec(
        annotations=named("bank_db", **{STACK_LABEL: "bank"}), task={"container": {"image": "a"}}
    )
    for answer in (
        api.ListTasksResponse(tasks=[{"task": {"id": "t"}, "spec": spec}]),
        event("container", "c", name="a"),
        event("service", "s", **{"replicas.new": "2"}),
        # The calls have been checked, so these answers are about the caller's own objects.
        api.AuditResponse(records=[{"details": "a"}]),
        api.ExplainResponse(problems=[{"text": "a"}]),
        api.ServiceLogsResponse(lines=[{"task_id": "removed", "data": b"last words"}]),
    ):
        assert cluster.show(cluster.viewer, answer) == answer


def test_viewer_reads_problems_of_nodes_and_the_quorum(cluster: StacksWithUsers) -> None:
    subject_by_id = {"down:n1": "node", "quorum": "", "quarantine:n1": "node", "token:a": ""}
    rows = [api.Problem(id=key, subject=one, text="Why") for key, one in subject_by_id.items()]
    shown = cluster.show(cluster.viewer, api.WatchProblemsResponse(problems=rows))
    assert [row.text.split()[0] for row in shown.problems] == ["Why"] * 2 + ["Something"] * 2


def test_user_hears_only_of_their_own_token(cluster: StacksWithUsers) -> None:
    user = api.User(spec={"role": api.USER_ROLE_DEPLOYER}, tokens=[{"id": "own"}])
    rows = [api.Problem(id=f"token-{key}:", subject="cluster") for key in ("own", "other")]
    assert visible_fields.select_visible(cluster.store, user, rows) == rows[:1]


def fill_texts(message: Message, path: tuple[Descriptor, ...] = ()) -> None:
    """Put the marker into each text that isn't listed as public."""
    if type(message) in visible_fields.PUBLIC_TYPES or message.DESCRIPTOR in path:
        return
    listed = visible_fields.PUBLIC_FIELDS.get(type(message))
    for field in message.DESCRIPTOR.fields:
        is_public = field.name in listed.split() if listed is not None else not path
        value = getattr(message, field.name)
        if field.message_type is not None and not field.message_type.GetOptions().map_entry:
            fill_texts(value.add() if field.is_repeated else value, (*path, message.DESCRIPTOR))
        elif not is_public and isinstance(value, str | bytes):
            setattr(message, field.name, MARKER if isinstance(value, str) else MARKER.encode())


def test_answers_keep_only_listed_fields(cluster: StacksWithUsers) -> None:
    for name, method in METHODS.items():
        if calls.LOWEST_ROLE.get(name, api.USER_ROLE_ADMIN) < api.USER_ROLE_ADMIN:
            answer = GetMessageClass(method.output_type)()
            fill_texts(answer)
            if name == "ServiceLogs":
                answer.lines[0].task_id = cluster.task_of("bank_db").id
            assert MARKER not in str(cluster.show(cluster.viewer, answer)), name
    for message, names in visible_fields.PUBLIC_FIELDS.items():
        assert set(names.split()) <= set(message.DESCRIPTOR.fields_by_name)


def test_long_list_is_hidden_in_turns(cluster: StacksWithUsers) -> None:
    listed = task_view(cluster.task_of("bank_db"), cluster.store)
    answer = api.ListTasksResponse(tasks=[listed] * 250)
    turns = rights.hide_fields(cluster.store, cluster.user_of(cluster.viewer), answer)
    assert [str(answer).count(MARKER) for _ in turns] == [150, 50]
    assert MARKER not in str(answer)


def test_deployer_sees_only_names_of_backup_targets(cluster: StacksWithUsers) -> None:
    call(cluster, api.ListBackupTargetsRequest())
    answer = api.ListBackupTargetsResponse(backup_targets=[{"name": "far", "location": MARKER}])
    assert cluster.show(cluster.deployer, answer).backup_targets == [api.BackupTarget(name="far")]


def test_deployer_sees_which_files_its_build_needs(cluster: StacksWithUsers) -> None:
    query = api.ContextQuery(listing={"paths": ["src"]})
    assert cluster.show(cluster.deployer, api.ImageProgress(query=query)).query == query


def test_refusal_says_which_name_to_use(cluster: StacksWithUsers) -> None:
    with pytest.raises(Refused, match=r"change stack blog\. Use one of your stacks \(shop"):
        call(cluster, stack_request("blog"))
    row = api.ServiceRevision(id="s.1", service_id="s", revision=1)
    row.spec.annotations.name = random_name()
    assert not ownership.stack_of_row(cluster.store, row)
    with pytest.raises(Refused, match="Add `--name shop_NAME`, and `--network`"):
        cluster.write(cluster.deployer, lambda: objects.create(row, ""))


def test_deployer_lets_only_own_services_leave_a_folder(cluster: StacksWithUsers) -> None:
    def abandon(service: str) -> None:
        request = api.LeaveVolumesRequest(names=["/srv"], service=service)
        cluster.write(cluster.deployer, lambda: visible_data.allow_leaving(store, request, ""))

    store = cluster.store
    names = ("shop_web", "bank_db")
    entries = [api.VolumeUser(service=name, slot=1, writes=True) for name in names]
    cluster.add_rows(
        api.Dataset(id="d", owner=BANK, node_id="n1", volumes=[{"name": "/srv", "users": entries}])
    )
    abandon("shop_web")
    with pytest.raises(Refused, match="change the folder /srv"):
        abandon("bank_db")
    stored, other = store.get(api.Dataset, "d"), cluster.add_user("bo", stacks=["b"])
    for caller, change in (cluster.deployer, objects.delete_row), (other, objects.replace):
        with pytest.raises(Refused):
            rights.check_transaction(store, cluster.user_of(caller), change(stored, ""))


def test_plan_foresees_the_refusal_of_an_image_name(cluster: StacksWithUsers) -> None:
    call(cluster, api.PlanRequest(image_names=["shop-web:latest"]))
    with pytest.raises(Refused, match="image name bank/app:latest"):
        call(cluster, api.PlanRequest(image_names=["bank/app"]))
