"""The lowest role for each method, and the objects that its request must name.

A change is checked again as a finished transaction. But a transaction that changes nothing passes
that check, and could tell whether a guess was right. So a call is refused before it is built.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.controlapi import objects, resolve
from swarm.manager.core.controlapi.data import data_references, transfers
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.ownership import (
    find_source,
    has_stack,
    stack_of_image_name,
    stack_of_owner,
    stack_of_repository,
    stack_of_row,
    stack_of_service_name,
    stack_of_volume,
)
from swarm.manager.core.datasets import rows
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.requests.rights import sent_files
from swarm.manager.core.requests.rights.callers import identify_token, is_admin
from swarm.manager.core.requests.rights.refusals import (
    ask_for,
    check_source,
    describe_foreign_stack,
    refuse,
    require_stack,
)
from swarm.manager.core.requests.rights.transactions import (
    check_image_name,
    describe_row,
    require_no_violation,
)
from swarm.manager.core.store import StoreObject, View, noun_of
from swarm.manager.core.store.image_names import is_own, without_address
from swarm.model.cluster.users import action_of, role_name
from swarm.model.containers.isolation import confines_nothing
from swarm.model.images.reference import scope_build_digest
from swarm.model.stacks.stacks import owns_stack, stack_of_annotations
from swarm.model.transfers import ARCHIVE_SOURCE
from swarm.model.volumes import describe_volume, is_folder

_METHODS_BY_ROLE = {
    api.USER_ROLE_VIEWER: """
        GetCaller Audit AppendAudit GetCluster WatchManagers GetRegistry GetNode ListNodes
        GetService ListServices ServiceHistory StackHistory GetTask ListTasks ServiceLogs Explain
        GetSecret ListSecrets GetConfig ListConfigs GetNetwork ListNetworks DiagnoseNetworks
        GetImage ListImages ListVolumes ListGenerations ListBackups ListCoverage ListTransfers
        ListBackupTargets ListReleases
        Stats GetUsage DiskUsage Watch WatchProblems CheckHealth Events RemoveToken
    """,
    api.USER_ROLE_DEPLOYER: """
        CreateService UpdateService RunService RemoveService Plan
        DeployStack RecordAdvice RollbackStack CopyStack EndCanaries RemoveStack
        CreateSecret UpdateSecret RemoveSecret CreateConfig UpdateConfig RemoveConfig
        CreateNetwork RemoveNetwork
        TagImage RemoveImage PruneImages RegisterImages LoadImage SaveImage PullImage PushImage
        ResolveImages BuildImage CheckRegistryAccess
        CreateVolume RemoveVolumeDefinition RemoveVolumes LeaveVolumes CreateTransfer
        CancelTransfer SendArchive ReadBackup FindPaths CompareFiles RenewVolume
        Attach ReadFiles WriteFiles ReadRoot CommitContainer ListProcesses
        StartContainer StopContainer KillContainer
    """,
    api.USER_ROLE_ADMIN: """
        UpdateCluster JoinTokens UnlockKey Backup UpdateNode RemoveNode Drill
        RotateRoot RemoveStolenNode ConnectNetwork ListDomains
        CreateUser GetUser ListUsers UpdateUser RemoveUser CreateToken
        CreateChannel GetChannel ListChannels RemoveChannel TestChannel
        CreateBackupTarget UpdateBackupTarget RemoveBackupTarget PruneBackups
        UpdateRegistry CreateRegistryCertificate
    """,
}
# A method without an entry is for admins.
LOWEST_ROLE: Mapping[str, api.UserRole.ValueType] = {
    method: role for role, methods in _METHODS_BY_ROLE.items() for method in methods.split()
}
# Maps a request to the fields that refer to the rows that it changes.
_CHANGED_BY_REQUEST: Mapping[type[Message], Sequence[tuple[type[StoreObject], str]]] = {
    api.UpdateServiceRequest: [(api.Service, "service_id")],
    api.RunServiceRequest: [(api.Service, "reference")],
    api.RemoveServiceRequest: [(api.Service, "reference")],
    api.EndCanariesRequest: [(api.Service, "service")],
    api.ConnectNetworkRequest: [(api.Service, "service_id")],
    api.StartContainerRequest: [(api.Service, "service_id")],
    api.StopContainerRequest: [(api.Service, "id"), (api.Task, "id")],
    api.UpdateSecretRequest: [(api.Secret, "secret_id")],
    api.RemoveSecretRequest: [(api.Secret, "reference")],
    api.UpdateConfigRequest: [(api.Config, "config_id")],
    api.RemoveConfigRequest: [(api.Config, "reference")],
    api.RemoveNetworkRequest: [(api.Network, "reference")],
    api.RemoveVolumeDefinitionRequest: [(api.Volume, "reference")],
    api.KillContainerRequest: [(api.Task, "task_id")],
}
_WATCHED_TABLES = (
    api.TABLE_NODE,
    api.TABLE_SERVICE,
    api.TABLE_SERVICE_REVISION,
    api.TABLE_TASK,
    api.TABLE_NETWORK,
    api.TABLE_SECRET,
    api.TABLE_CONFIG,
)
# `ps` runs on the node. With other arguments it could be tricked into showing other processes.
_PS_ARGUMENTS = ("", "-ef", "aux")
_NO_PULL = "Let the nodes pull it with `swarmctl compose up --pull always`, or ask an admin."
_REMOVE_IMAGES = "Remove your own images with `swarmctl image rm`."


class _Named(NamedTuple):
    """An object in a request. `action` is a text such as "change service shop_web"."""

    stack: str
    action: str
    # The service or task in whose containers the call acts.
    entered: StoreObject | None = None
    # True if the object is the stack itself.
    is_stack: bool = False


def check_call(view: View, user: api.User, method: str, request: Message) -> None:
    """Raise Refused unless the user may make this call.

    References to what is read become ids, in place, because a name can lead to another object a
    moment later. A stream of requests is checked message by message.
    """
    if is_admin(user):
        return
    lowest = LOWEST_ROLE.get(method, api.USER_ROLE_ADMIN)
    if user.spec.role < lowest:
        action = f"use `{action_of(method)}`, which needs the role {role_name(lowest)}"
        raise refuse(user, action)
    for named in _find_named(view, request):
        if named.is_stack and not owns_stack(user, named.stack):
            raise refuse(user, *describe_foreign_stack(user, named.action))
        require_stack(user, named.stack, named.action)
        source = find_source(view, named.stack)
        for violation in check_source(user, named.stack, source, named.action):
            raise refuse(user, *violation)
        if isinstance(named.entered, api.Service | api.Task):
            _check_entry(view, user, named.entered, named.action)
    _check_options(view, user, request)
    for name in _image_names(view, request):
        check_image_name(view, user, name)
    sent_files.check_request(view, user, request)
    _pin_references(view, request)
    _confine_request(view, user, request)


def stacks_named_by(view: View, request: Message) -> list[str]:
    """Return the stacks of the objects that a request names, for its audit record."""
    stacks: list[str] = []
    with suppress(InvalidRequest):
        stacks.extend(named.stack for named in _find_named(view, request))
    with suppress(InvalidRequest):
        stacks.extend(stack_of_image_name(view, name) for name in _image_names(view, request))
    match request:
        case api.CreateServiceRequest() | api.CreateNetworkRequest():
            stacks.append(stack_of_annotations(request.spec.annotations))
        case api.CreateSecretRequest() | api.CreateConfigRequest():
            stacks.append(stack_of_annotations(request.spec.annotations))
        case api.SaveImageRequest():
            found = filter(None, (images.find(view, text) for text in request.references))
            stacks += (stack_of_row(view, image) for image in found)
        case _:
            pass
    return stacks


def _find_named(view: View, request: Message) -> Iterator[_Named]:
    """Yield the objects that must be the caller's own.

    Raise InvalidRequest if an object to read is missing. A missing object to change is left to the
    handler, because the request may be the retry of a removal.
    """
    match request:
        case api.PlanRequest():
            for change in request.changes:
                for _, planned in change.ListFields():
                    yield from _find_named(view, planned)
        case api.DeployStackRequest() if request.data_from:
            yield _name_stack(request.name, "change")
            yield _name_stack(request.data_from, "use the data of")
        case api.DeployStackRequest() | api.RollbackStackRequest() | api.RemoveStackRequest():
            yield _name_stack(request.name, "change")
        case api.RecordAdviceRequest():
            yield _name_stack(request.name, "change")
        case api.CopyStackRequest():
            yield _name_stack(request.stack, "copy")
            yield _name_stack(request.as_name, "change")
        case api.EndCanariesRequest() if not request.HasField("service"):
            yield _name_stack(request.stack, "change")
        case api.StackHistoryRequest():
            yield _name_stack(request.name, "read")
        case api.CheckHealthRequest() if not request.HasField("service"):
            yield _name_stack(request.stack, "read")
        case api.CreateTransferRequest():
            yield from _find_transferred(view, request)
        case api.ListBackupsRequest():
            yield _name_backups(view, request.name)
        case api.ReadBackupRequest():
            yield from _find_saved(view, request.name)
        case api.SendArchiveRequest(transfer_id=key) if key:
            yield _Named(
                stack_of_row(view, objects.require(view, api.Transfer, key)), "fill a volume"
            )
        case api.ReadFilesRequest() | api.WriteFilesRequest() if request.HasField("volume"):
            yield _name_volume(view, request.volume.name)
        case api.CompareFilesRequest() | api.RenewVolumeRequest() if request.HasField("volume"):
            yield _name_volume(view, request.volume.name)
        case api.LeaveVolumesRequest(service=name):
            yield _Named(stack_of_service_name(view, name), f"change service {name}")
        case api.RemoveVolumesRequest():
            for place in request.volumes:
                if place.name:
                    yield _name_volume(view, place.name)
                else:
                    yield _name_generation(view, place.generation_id, place.node_id)
        case _:
            for row in _find_changed(view, request):
                yield _Named(stack_of_row(view, row), f"change {describe_row(row)}")
            for verb, row in _find_read(view, request):
                entered = row if verb == "enter" else None
                yield _Named(stack_of_row(view, row), f"{verb} {describe_row(row)}", entered)


def _find_changed(view: View, request: Message) -> Iterator[StoreObject]:
    for row_type, name in _CHANGED_BY_REQUEST.get(type(request), ()):
        with suppress(InvalidRequest):
            yield resolve.find_object(view, row_type, getattr(request, name))


def _find_read(view: View, request: Message) -> Iterator[tuple[str, StoreObject]]:
    """Yield a verb, with each service or task whose details the call returns."""
    match request:
        case api.ServiceLogsRequest():
            rows = resolve.services_or_tasks(view, request.references)
            rows = view.services() if request.all_services else rows
            yield from (("read the logs of", row) for row in rows)
        case api.ServiceHistoryRequest():
            yield "read", resolve.service(view, request.reference)
        case api.ExplainRequest() | api.CheckHealthRequest() if request.HasField("service"):
            yield "read", resolve.service(view, request.service)
        case api.ExplainRequest() if request.HasField("task"):
            yield "read", resolve.task(view, request.task)
        case api.AttachInput() if request.HasField("start"):
            yield "enter", resolve.service_or_task(view, request.start.reference)
        case api.ReadFilesRequest() | api.WriteFilesRequest() if request.HasField("volume"):
            pass
        case api.WriteFilesRequest(task_id=""):
            pass
        case (
            api.ReadFilesRequest()
            | api.WriteFilesRequest()
            | api.ReadRootRequest()
            | api.CommitContainerRequest()
            | api.ListProcessesRequest()
        ):
            yield "enter", objects.require(view, api.Task, request.task_id)
        case _:
            pass


def _pin_references(view: View, request: Message) -> None:
    """Put ids and full names into a checked request, so that it acts on what was checked."""
    ids = [row.id for _, row in _find_read(view, request)]
    match request:
        case api.ServiceLogsRequest():
            request.references[:], request.all_services = ids, False
        case api.ServiceHistoryRequest():
            request.reference = ids[0]
        case api.ExplainRequest() | api.CheckHealthRequest() if ids:
            setattr(request, request.WhichOneof("reference") or "", ids[0])
        case api.AttachInput() if ids:
            request.start.reference = ids[0]
        case (
            api.ReadFilesRequest()
            | api.WriteFilesRequest()
            | api.CompareFilesRequest()
            | api.RenewVolumeRequest()
        ) if request.HasField("volume"):
            dataset, volume = data_references.find_volume(view, request.volume)
            request.volume.name, request.volume.node_id = volume.name, dataset.node_id
        case _:
            pass


def _check_entry(view: View, user: api.User, row: api.Service | api.Task, action: str) -> None:
    """Raise Refused if a process in this container would have more rights than the user."""
    service_id = row.service_id if isinstance(row, api.Task) else row.id
    require_no_violation(view, user, view.spec(service_id, row.revision), action)
    node = view.node(row.node_id) if isinstance(row, api.Task) else None
    if node is not None and confines_nothing(node) and not user.spec.host_access:
        remedy = f"Use a node with containers, or {ask_for(user, '--host-access')}"
        raise refuse(user, f"{action}, because its node's runtime process confines nothing", remedy)


def _find_transferred(view: View, request: api.CreateTransferRequest) -> Iterator[_Named]:
    match request.kind:
        case api.TRANSFER_KIND_IMPORT:
            source, _ = transfers.find_source(view, request.name)
            names = (name for name in (source, request.as_name) if name != ARCHIVE_SOURCE)
            yield from (_name_volume(view, name) for name in names)
        case api.TRANSFER_KIND_RESET:
            yield from (_name_volume(view, name) for name in request.volumes)
        case api.TRANSFER_KIND_RETURN:
            yield _name_generation(view, request.name, request.node)
        case api.TRANSFER_KIND_STATE_BACKUP:
            yield _Named("", "back up the cluster's state")
        case _:
            yield from _find_saved(view, request.name)
            if request.as_name:
                yield _name_stack(request.as_name, "change")


def _name_volume(view: View, reference: str) -> _Named:
    name = data_references.full_name(view, reference)
    return _Named(stack_of_volume(view, name), f"use the {describe_volume(name)}")


def _name_backups(view: View, reference: str) -> _Named:
    repository = data_references.find_repository(view, reference)
    return _Named(stack_of_repository(view, repository), f"use the data of {reference}")


def _find_saved(view: View, reference: str) -> Iterator[_Named]:
    """Yield the owner's backups, and the volumes in them that none of its services mounts.

    A copy joins the dataset of its source, so a dataset can have another stack's volumes.
    """
    yield (backups := _name_backups(view, reference))
    for dataset in rows.of_owner(view, data_references.find_repository(view, reference)):
        for volume in (one for one in dataset.volumes if not is_folder(one.name)):
            services = (one.service for _, one in rows.list_users(view, volume))
            if all(stack_of_row(view, row) != backups.stack for row in services):
                yield _name_volume(view, volume.name)


def _name_generation(view: View, prefix: str, node: str) -> _Named:
    _, shown = data_references.find_generation(view, prefix, node)
    return _Named(stack_of_owner(shown.owner), f"use the generation {prefix}")


def _image_names(view: View, request: Message) -> list[str]:
    """Return the names that a call gives to an image, or sends to a registry."""
    match request:
        case api.CheckRegistryAccessRequest() if request.push_name:
            # Without a tag, this isn't the name with "latest". The push names its tag later.
            return [request.push_name]
        case api.BuildImageRequest():
            texts = request.settings.names
        case api.PlanRequest():
            texts = request.image_names
        case api.PullImageRequest() if not is_own(view, request.reference):
            texts = [request.reference.partition("@")[0]]
        case api.PushImageRequest():
            texts = [request.reference]
        case api.TagImageRequest():
            texts = [request.target]
        case api.CommitContainerRequest():
            texts = filter(None, [request.name])
        case _:
            return []
    return [images.normal_name(without_address(view, text)) for text in texts]


def _check_options(view: View, user: api.User, request: Message) -> None:
    """Refuse the forms of a method that reach beyond the user's stacks."""
    action = ""
    match request:
        case api.PlanRequest():
            if any(
                one.HasField("update_node") or one.HasField("remove_node")
                for one in request.changes
            ):
                action = "change nodes"
        case api.WatchRequest():
            if hidden := sorted(set(request.tables).difference(_WATCHED_TABLES)):
                action = f"watch the table of each {noun_of(hidden[0])}"
        case api.PruneImagesRequest() if request.only_caches or not request.image_ids:
            raise refuse(user, "prune the images and caches of all stacks", _REMOVE_IMAGES)
        case api.PullImageRequest():
            for name in _image_names(view, request):
                if not owns_stack(user, stack_of_image_name(view, name)):
                    raise refuse(user, f"pull {name} into the cluster for all stacks", _NO_PULL)
        case api.RemoveTokenRequest():
            if identify_token(view, request.reference).user_id not in ("", user.id):
                action = "revoke another user's token"
        case api.ListProcessesRequest() if request.ps_args not in _PS_ARGUMENTS:
            raise refuse(user, "give these arguments to ps", "Use none, -ef or aux.")
        case api.ReadFilesRequest() | api.WriteFilesRequest() if request.HasField("volume"):
            dataset, volume = data_references.find_volume(view, request.volume)
            node = view.node(dataset.node_id) or api.Node()
            if (volume.device or confines_nothing(node)) and not user.spec.host_access:
                action = f"use the {describe_volume(volume.name)}, whose files are the node's own"
                raise refuse(user, action, f"To use it, {ask_for(user, '--host-access')}")
        case api.CompareFilesRequest() if request.HasField("volume"):
            volume = data_references.find_volume(view, request.volume)[1]
            if volume.device and not user.spec.host_access:
                action = f"use the {describe_volume(volume.name)}, whose files are the node's own"
        case api.CreateTransferRequest(kind=api.TRANSFER_KIND_IMPORT) if (
            request.name != ARCHIVE_SOURCE
        ):
            # A volume that the cluster hasn't placed may be bound to any folder of its node.
            if not rows.with_volume(view, *transfers.find_source(view, request.name)):
                action = "copy data that no task has used"
        case api.CreateTransferRequest(kind=api.TRANSFER_KIND_BACKUP):
            pass
        case api.CreateTransferRequest() | api.ListBackupsRequest() | api.ReadBackupRequest():
            # Another target may have the backups of another cluster's stack.
            action = "choose with --target where backups are read" if request.target else ""
        case _:
            pass
    if action:
        raise refuse(user, action)


def _confine_request(view: View, user: api.User, request: Message) -> None:
    """Keep a call from using or changing what other stacks share with the user's."""
    match request:
        case api.ResolveImagesRequest():
            for query in request.queries:
                # The name selects a stored registry login.
                if not has_stack(view, user, stack_of_service_name(view, query.service_name)):
                    query.ClearField("service_name")
                if not owns_stack(user, query.stack):
                    query.ClearField("stack")
        case api.BuildImageRequest() if request.HasField("settings"):
            request.settings.confined_user_id = "" if user.spec.host_access else user.id
        case api.TagImageRequest():
            # Other stacks would otherwise take this image for the result of their own builds.
            (name,) = _image_names(view, request)
            request.build_digests[:] = [scope_build_digest(d, name) for d in request.build_digests]
        case _:
            pass


def _name_stack(name: str, verb: str) -> _Named:
    return _Named(name, f"{verb} stack {name}", is_stack=True)
