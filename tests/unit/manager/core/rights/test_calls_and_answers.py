"""A user calls only the methods of their role, and sees only listed fields of other stacks."""

from unittest.mock import Mock

import pytest
from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from swarm import api
from swarm.api.v1.control_pb2 import DESCRIPTOR
from swarm.client.operations.names import random_name
from swarm.manager.api.authorization import CONTROL_METHODS
from swarm.manager.api.stacks import StackMethods
from swarm.manager.api.views import task_view
from swarm.manager.core import audit, ownership, rights
from swarm.manager.core.cluster_events import events_of
from swarm.manager.core.errors import InvalidRequest, Refused
from swarm.manager.core.rights import calls, visible_fields
from swarm.manager.core.validate import objects, transfers, users, volume_choices
from swarm.model.limits import NAME_LENGTH_MAX
from swarm.model.stacks import STACK_LABEL
from tests.support.stacks_with_users import MARKER, StacksWithUsers, spec_of, stack_request
from tests.support.users import ROOT

METHODS = DESCRIPTOR.services_by_name["Control"].methods_by_name
_METHOD_BY_REQUEST = {method.input_type: name for name, method in METHODS.items()}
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
    return [attach, *(request(task_id=task_id) for request in types)]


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
        api.EndCanariesRequest(service="bank_db"),
        api.StackHistoryRequest(name="bank"),
        api.ServiceHistoryRequest(reference="bank_db"),
        api.ServiceLogsRequest(references=["shop_web", "bank_db.1"]),
        api.ExplainRequest(task=task_id),
        api.StopContainerRequest(id=task_id),
        api.KillContainerRequest(task_id=task_id),
        api.RemoveVolumesRequest(volumes=[api.VolumePlace(name="bank_data")]),
        api.ChooseVolumesRequest(names=["bank_data"]),
        api.ListBackupsRequest(volume="bank_data"),
        api.CreateTransferRequest(volume="shop_data", as_name="bank_data"),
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
        api.PruneImagesRequest(),
        api.PullImageRequest(reference="postgres:16"),
        api.RemoveVolumesRequest(kept=[api.VolumePlace(name="k")]),
        api.RemoveVolumesRequest(volumes=[api.VolumePlace(name="shop_/../bank_data")]),
        api.ListBackupsRequest(volume="shop_data", origin="offsite/bank_db"),
        api.ListBackupsRequest(),
        api.ListProcessesRequest(task_id=cluster.task_of("shop_web").id, ps_args="-eo ppid=PID"),
    )


def test_deployer_enters_only_tasks_within_the_table(cluster: StacksWithUsers) -> None:
    old = cluster.task_of("shop_web")
    cluster.deploy(ROOT, "shop", spec_of("shop_web", "task {container {host_pid: true}}"))
    assert_refused(cluster, *entries_of(cluster.task_of("shop_web").id))
    for request in entries_of(old.id):
        call(cluster, request)
    cluster.change_node("n1", lambda node: setattr(node.description.engine, "runtime", "process"))
    assert_refused(cluster, *entries_of(old.id))


def test_checked_request_cannot_lead_elsewhere(cluster: StacksWithUsers) -> None:
    key, task_id = cluster.id_of("shop_web"), cluster.task_of("shop_web").id
    logs = call(cluster, api.ServiceLogsRequest(references=["shop_web", "shop_web.1"]))
    assert logs.references == [key, task_id]
    start = api.AttachStart(reference="shop_web")
    assert call(cluster, api.AttachInput(start=start)).start.reference == key
    with pytest.raises(InvalidRequest, match="not found"):
        call(cluster, api.ServiceLogsRequest(references=["bank_later"]))
    queries = [api.ImageQuery(service_name=name) for name in ("shop_web", "bank_db")]
    resolved = call(cluster, api.ResolveImagesRequest(queries=queries))
    assert [query.service_name for query in resolved.queries] == ["shop_web", ""]
    build = call(cluster, api.BuildImageRequest(settings=api.BuildSettings(confined_user_id="x")))
    assert build.settings.confined_user_id == cluster.deployer.user_id
    tag = api.TagImageRequest(target="shop/web:1", build_digests=["abc", "bank/db def"])
    assert call(cluster, call(cluster, tag)).build_digests == ["shop/web abc", "shop/web def"]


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
    cluster.deploy(ROOT, "bank", spec_of("bank_db", f"{data} replicated {{replicas: 2}}"))
    manager = Mock(store=cluster.store, propose=propose)
    methods, context = (
        StackMethods(manager, Mock(on_leader=on_leader)),
        Mock(caller=cluster.deployer),
    )
    # The second request is neither built nor checked, because its id already has a result.
    for name in ("shop_web", "bank_db"):
        request = stack_request("shop", spec_of(name))
        request.request_id = "same"
        answer = await methods.DeployStack(request, context)
    assert "bank" not in str(answer)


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


def test_deployer_copies_only_own_recorded_volumes(cluster: StacksWithUsers) -> None:
    def copy(source: str, name: str = "shop_new") -> Message:
        return api.CreateTransferRequest(kind=api.TRANSFER_KIND_COPY, volume=source, as_name=name)

    for name in ("shop_data", "bank_data", "/shop_data"):
        row = api.VolumeRecord(id=f"{name}@n1", name=name, node_id="n1", adopted=True)
        cluster.write(ROOT, lambda row=row: objects.create(row, ""))
    call(cluster, copy("shop_data"))
    others = map(copy, ["n1:bank_data", "n1:/shop_data", "n1:shop_unknown"])
    assert_refused(cluster, copy("shop_data", "bank_new"), *others)


def test_transfer_touches_only_own_volumes_and_services(cluster: StacksWithUsers) -> None:
    def create(**fields) -> None:
        row = api.Transfer(id=cluster.ids.new(), node_id="n1", phase=api.TRANSFER_PHASE_DONE)
        row.MergeFrom(api.Transfer(**({"volumes": ["shop_data"]} | fields)))
        cluster.write(cluster.deployer, lambda: objects.create(row, ""))

    cluster.deploy(cluster.deployer, "shop", spec_of("shop_web", DATA % ("shop_data", "a")))
    create(repository="shop_web", sources=["shop_old", "a" * 64])
    assert cluster.store.audit.all_records()[-1].to_message().stacks == ["shop"]
    for fields in (
        {"volumes": ["bank_data", "shop_data"]},
        {"repository": "bank_db"},
        {"by_drain": True},
        {"kept_id": "k", "sources": ["bank_data"]},
        {"kept_id": "k", "sources": ["a" * 64]},
    ):
        with pytest.raises(Refused):
            create(**fields)
    cluster.deploy(ROOT, "bank", spec_of("bank_db", DATA % ("shop_data", "a")))
    with pytest.raises(Refused, match="interrupt service bank_db"):
        create()


def test_deployer_cannot_restore_a_kept_folder_of_a_node(cluster: StacksWithUsers) -> None:
    def restore(source: str) -> None:
        kind, kept = (
            api.TRANSFER_KIND_RESTORE,
            api.KeptFolder(id="k", node_id="n1", volumes=[source]),
        )
        request = call(cluster, api.CreateTransferRequest(kind=kind, kept_id="k", as_name="shop_x"))
        row = transfers.new_restore_of_kept(cluster.store, request, "t", [kept])
        cluster.write(cluster.deployer, lambda: objects.create(row, ""))

    with pytest.raises(Refused, match="restore the folder /srv/bank"):
        restore("/srv/bank")
    restore("shop_old")


def test_service_takes_its_tasks_to_another_stack(cluster: StacksWithUsers) -> None:
    task = cluster.task_of("shop_web")
    lines = api.ServiceLogsResponse(lines=[api.LogLine(task_id=task.id, data=b"x")])
    assert cluster.show(cluster.deployer, lines) == lines
    spec = cluster.store.spec(task.service_id, 1).__deepcopy__()
    spec.annotations.labels[STACK_LABEL] = "bank"
    cluster.update_service(task.service_id, spec)
    assert not cluster.show(cluster.deployer, lines).lines[0].data
    assert_refused(cluster, *entries_of(task.id))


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
        request = api.ChooseVolumesRequest(names=["/srv"], service=service, force=True)
        cluster.write(cluster.deployer, lambda: volume_choices.choose(cluster.store, request, ""))
        call(cluster, request)

    writers = [api.VolumeWriter(service_name=name, slot=1) for name in ("shop_web", "bank_db")]
    row = api.VolumeRecord(id="/srv@n1", name="/srv", node_id="n1", writers=writers)
    cluster.write(ROOT, lambda: objects.create(row, ""))
    abandon("shop_web")
    for service in ("bank_db", ""):
        with pytest.raises(Refused):
            abandon(service)
