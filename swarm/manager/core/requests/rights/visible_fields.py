"""Removes from an answer what its reader may not see.

People put passwords into most fields of a spec, and error messages quote these fields. So the
tables list what is shown of other stacks, and a new field is hidden until somebody adds it here.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache, partial

from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.controlapi.ownership import (
    has_stack,
    stack_of_row,
    stack_of_service,
    stack_of_service_name,
    stack_of_volume,
)
from swarm.manager.core.requests.rights.callers import is_admin
from swarm.manager.core.requests.rights.labels import hide_labels, is_public_label
from swarm.manager.core.requests.rights.sent_files import hide_digests
from swarm.manager.core.store import View
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import stack_of, stack_of_annotations

# The work pauses after this many items of a list, which take a few milliseconds.
_ITEMS_PER_TURN = 100
# A container's events have these attributes, and its labels.
_CONTAINER_ATTRIBUTES = ("name", "oldName", "image", "exitCode")
_EVENT_ATTRIBUTES = (
    "name", "service", "node", "to", "kind", "container", "driver", "exitCode", "reason", "run",
    "runstate", "revision", "replicas", "image", "updatestate", "availability", "role", "state",
    "condition", "blocked",
)  # fmt: skip
# The other problems of the cluster are about users and about removed services' volumes.
_PUBLIC_KINDS = ("quorum", "leader", "versions")
_HIDDEN_PROBLEM = "Something needs attention. Only admins and the users of its stack see what."

# Everybody sees all fields of these messages.
PUBLIC_TYPES: frozenset[type[Message]] = frozenset({
    api.Meta, api.Platform, api.Resources, api.PortConfig, api.NetworkAddress, api.PortEndpoint,
    api.ResourceRequirements, api.RestartPolicy, api.Placement, api.UpdateConfig, api.EndpointSpec,
    api.ReplicatedService, api.GlobalService, api.ReplicatedJob, api.GlobalJob, api.Canary,
    api.ServiceDependency, api.GenericResource, api.TaskUsage, api.PlannedTask,
    api.ClusterSpec, api.NetworkSettings, api.NodeSpec, api.NodeStatus, api.EngineDescription,
    api.NodeCondition, api.DataPath, api.PortFault, api.ResourceUse,
    api.ManagerView, api.ManagerHealth, api.NetworkFault, api.Disk, api.ImageBlob,
    api.DatasetOwner, api.TransferProgress, api.FormerRoot, api.Usage, api.PoolSupport,
    # The handlers of these answers return only what concerns the caller.
    api.GetCallerResponse, api.AuditResponse, api.ListCoverageResponse, api.GenerationView,
    # `check_call` has made sure that these parts are about the caller's own objects.
    api.CheckHealthResponse, api.VolumeBackup, api.VolumeRemoval, api.ResolvedImage,
    api.AttachOutput, api.PathStat, api.ProcessRow, api.ContextQuery, api.StackImage,
    api.CompareFilesResponse, api.LastEnvironment,
})  # fmt: skip

# These fields are shown of objects that aren't the reader's own. A message that is in neither table
# is hidden, unless it is a whole answer.
PUBLIC_FIELDS: Mapping[type[Message], str] = {
    api.Annotations: "name labels",
    api.ServiceSpec: "annotations task replicated global_service replicated_job global_job update "
    "rollback endpoint domains depends_on remove_after_ns unstarted confined data_from",
    api.Domain: "name path strip_path port redirect protocol",
    api.TaskSpec: "container resources restart placement force_update networks",
    api.ContainerSpec: "image labels",
    api.NetworkReference: "network_id network_name aliases implicit encrypted internal",
    api.ServiceRevision: "id meta service_id revision spec image_of_swarm",
    api.Service: "id meta name revision task_revision previous_revision stable_revision ports "
    "update held canary run_skipped schedule run addresses transition scaled_replicas "
    "stable_replicas connections domain_names",
    api.UpdateStatus: "state started_at_ns completed_at_ns slots failures",
    api.Schedule: "expression timezone suspended due_ns next_ns previous_run failed_run",
    api.Run: "number state due_ns started_at_ns ended_at_ns",
    api.ServiceView: "service spec running_tasks desired_tasks completed_tasks spec_created_at_ns "
    "waits_for unmet_dependencies",
    api.Task: "id meta service_id service_name slot node_id revision desired_state status "
    "start_after_ns running_at_ns replaces addresses failures failing_since_ns outgoing run "
    "volumes stranded_id starts_first must_be_ready connections",
    api.TaskConnection: "network address",
    api.TaskVolume: "name writable target",
    api.TaskStatus: "state timestamp_ns container endpoints",
    api.ContainerStatus: "container_id exit_code health",
    api.TaskView: "task spec is_stateful node_down left_as_is",
    api.Secret: "id meta spec",
    api.SecretSpec: "annotations",
    api.Config: "id meta spec",
    api.ConfigSpec: "annotations",
    api.Network: "id meta spec subnet gateway sealed",
    api.NetworkSpec: "annotations subnet gateway attachable internal encrypted ingress bridge "
    "ip_range local_scope",
    api.Image: "id meta names config_digest blobs created_at_ns architecture os labels who "
    "user_id keeper_node_ids platforms registry_digests pulled_at_ns build_digests is_replaced",
    api.GetImageResponse: "image layer_bytes",
    # `volume prune` skips other stacks' volumes, because it doesn't see that they are dangling.
    api.Volume: "service_name target owner "
    "name node_id driver created_at_ns labels in_use hostname id meta status is_lost "
    "size_bytes",
    api.TransferView: "transfer hostname to_hostname services progress",
    api.Transfer: "id meta kind phase owner node_id to_node_id by_drain ended_at_ns cancelled",
    api.BackupTarget: "id meta name is_default",
    api.ClusterView: "cluster managers nodes leader_node_id",
    api.Cluster: "id meta spec root_certificate_pem former_roots incarnation feature_level network "
    "is_test_restore",
    api.NodeView: "node manager volumes_to_move movable_volumes",
    api.Node: "id meta spec description status role certificate_pem number",
    api.NodeDescription: "hostname platform resources engine images data_path port_faults "
    "routes conditions root_ids pool",
    api.NodeImages: "address digests",
    api.DiskItem: "kind id name stacks size_bytes shared_bytes in_use config_digest",
    api.NodeUse: "node resources",
    api.ExplainResponse: "index name running wanted waiting failing placed node note problems",
    api.WaitingTasks: "service_id service_name tasks slots",
    api.FailingSlot: "service_name slot node_id next_attempt_at_ns failures failing_since_ns",
    api.PlacedTask: "task hostname node_down",
    api.PlannedObject: "id name old_service new_service",
    api.StackChange: "table id name action before after",
    api.ReleaseView: "release is_serving serves_partly",
    api.Release: "stack number rollback_to result",
    api.ReleaseResult: "state",
    api.WatchProblemsResponse: "problems",
    api.Problem: "id subject subject_id name stack is_warning since_ns episode cause_id task_id",
    api.WatchEvent: "object deleted",
    api.Object: "node service service_revision task network secret config",
    api.ClusterEvent: "store_version at_ns kind action id attributes",
    api.LogLine: "task_id node_id timestamp_ns",
}


def hide_fields(view: View, user: api.User, answer: Message) -> Iterator[None]:
    """Clear the fields of an answer that a user who isn't an admin may not see, in place.

    This is done only when the iterator has ended. It yields so that a long list holds up nothing.
    """
    reader = _Reader(view, user)
    if type(answer) in PUBLIC_TYPES or reader.is_own(answer):
        return
    hide_digests(view, user, answer)
    for number, part in enumerate(_clear_fields(answer, is_answer=True), 1):
        part.DiscardUnknownFields()  # A node with another version may have sent them.
        reader.hide_part(part)
        if number % _ITEMS_PER_TURN == 0:
            yield


def select_visible(
    view: View, user: api.User, problems: Iterable[api.Problem]
) -> list[api.Problem]:
    """Return the problems whose text the user may read."""
    return list(problems if is_admin(user) else filter(_Reader(view, user).is_own, problems))


def _clear_fields(message: Message, *, is_answer: bool = False) -> Iterator[Message]:
    """Clear the fields that aren't public, and yield the remaining parts that may have more."""
    hidden, opened = _split_fields(type(message), is_answer)
    for name in hidden:
        message.ClearField(name)
    for name, is_repeated in opened:
        if is_repeated:
            yield from getattr(message, name)
        elif message.HasField(name):
            yield getattr(message, name)


@cache
def _split_fields(
    message_type: type[Message], is_answer: bool
) -> tuple[list[str], list[tuple[str, bool]]]:
    """Return the hidden fields, and (name, is repeated) for each part that isn't wholly public."""
    fields = message_type.DESCRIPTOR.fields
    default = " ".join(field.name for field in fields) if is_answer else ""
    public = PUBLIC_FIELDS.get(message_type, default).split()
    whole = {one.DESCRIPTOR for one in PUBLIC_TYPES}
    opened = [
        (field.name, field.is_repeated)
        for field in fields
        if field.name in public and (kind := field.message_type) is not None
        if kind not in whole and not kind.GetOptions().map_entry
    ]
    return [field.name for field in fields if field.name not in public], opened


def _hide_foreign(message: Message) -> None:
    """Keep only the public fields of a message, and of all its parts."""
    for part in _clear_fields(message):
        _hide_foreign(part)
    if isinstance(message, api.Annotations | api.ContainerSpec | api.Volume):
        hide_labels(message.labels)


class _Reader:
    """Decides about the parts of one answer. Many tasks share a service, so it remembers owners."""

    def __init__(self, view: View, user: api.User) -> None:
        self._view = view
        self._user = user
        self._owns: Callable[[str], bool] = cache(partial(has_stack, view, user))
        self._stack_of_service: Callable[[str, int], str] = cache(partial(stack_of_service, view))
        self._public_spec_by_revision: dict[tuple[str, int], api.ServiceSpec] = {}

    def hide_part(self, message: Message) -> None:
        hide_digests(self._view, self._user, message)
        is_own = self.is_own(message)
        if is_own is None:
            for part in _clear_fields(message):
                self.hide_part(part)
        elif not is_own:
            self._hide_object(message)

    def _hide_object(self, message: Message) -> None:
        if isinstance(message, api.TaskView):
            key = message.task.service_id, message.task.revision
            if key not in self._public_spec_by_revision:
                self._public_spec_by_revision[key] = spec = copy_with(message.spec)
                _hide_foreign(spec)
            message.ClearField("spec")
            _hide_foreign(message)
            message.spec.CopyFrom(self._public_spec_by_revision[key])
            return
        _hide_foreign(message)
        if isinstance(message, api.Problem):
            message.text = message.summary = _HIDDEN_PROBLEM
        elif isinstance(message, api.ClusterEvent):
            for key in [key for key in message.attributes if not _is_public(message.kind, key)]:
                del message.attributes[key]

    def is_own(self, message: Message) -> bool | None:
        """Return True if the user may see the whole message, and None if its parts decide."""
        view = self._view
        match message:
            case api.TaskView() | api.PlacedTask():
                stack = self._stack_of_service(message.task.service_id, message.task.revision)
            case api.Task():
                stack = self._stack_of_service(message.service_id, message.revision)
            case api.ServiceView():
                stack = stack_of_annotations(message.spec.annotations)
            case api.ServiceSpec():
                stack = stack_of_annotations(message.annotations)
            case api.ReleaseView():
                stack = message.release.stack
            case api.Release():
                stack = message.stack
            case api.LogLine():
                # The stream was checked, but an admin may have moved its service to another stack.
                if not message.service_id:
                    task = view.task(message.task_id)
                    return task is None or self.is_own(task)
                stack = self._stack_of_service(message.service_id, 0)
            case api.WaitingTasks() | api.FailingSlot():
                stack = stack_of_service_name(view, message.service_name)
            case api.Problem(subject="service" | "stack"):
                stack = self._stack_of_service(message.subject_id, 0)
            case api.Problem():
                kind = message.id.partition(":")[0]
                known = (*_PUBLIC_KINDS, *(f"token-{one.id}" for one in self._user.tokens))
                return kind != "quarantine" and (message.subject == "node" or kind in known)
            case api.ClusterEvent():
                stack = self._stack_of_event(message)
            case api.ExplainResponse():
                # `check_call` has checked a service or a task.
                return None if message.HasField("node") else True
            case api.GetImageResponse() if self._user.spec.role == api.USER_ROLE_DEPLOYER:
                # A deployer can run or save any image that `check_call` lets it get.
                return True
            case api.GetImageResponse():
                stack = stack_of_row(view, message.image)
            case api.TransferView():
                stack = stack_of_row(view, message.transfer)
            case api.Volume():
                stack = stack_of_volume(view, message.name)
            case (
                api.Service() | api.ServiceRevision() | api.Secret() | api.Config() | api.Network()
            ):
                stack = stack_of_row(view, message)
            case _:
                return None
        return self._owns(stack)

    def _stack_of_event(self, event: api.ClusterEvent) -> str:
        view = self._view
        if event.kind == "service":
            return self._stack_of_service(event.id, 0)
        if event.kind == "task" and (row := view.service_by_name(event.attributes["service"])):
            return self._stack_of_service(row.id, 0)
        if event.kind == "container":
            labels = event.attributes
            name = labels.get("com.docker.swarm.service.name") or labels.get("name", "")
            if view.service_by_name(name) is None and stack_of(labels):
                return stack_of(labels)
            return stack_of_service_name(view, name)
        transfer = view.get(api.Transfer, event.id) if event.kind == "transfer" else None
        return stack_of_row(view, transfer) if transfer is not None else ""


def _is_public(kind: str, attribute: str) -> bool:
    if kind == "container":
        return attribute in _CONTAINER_ATTRIBUTES or is_public_label(attribute)
    if kind == "image":
        return True  # These are the image's own labels, and stacks share images.
    return attribute.partition(".")[0] in _EVENT_ATTRIBUTES
