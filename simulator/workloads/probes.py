"""Asks a manager what it would let a user do and see, as `--plan` does, and checks each answer.

Nothing is committed, so one user can try hundreds of requests on the cluster as it is now.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from functools import partial

from google.protobuf import text_format
from google.protobuf.message import Message

from simulator.invariants.access import STACKS, TEAM
from simulator.invariants.rights import may_change, may_write, owns, prefix_of, stack_of
from simulator.violation import Violation
from simulator.workloads import specs
from simulator.world.agent_checks import PASSWORD_HASH, PRIVATE_TEXT
from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster import users
from swarm.manager.core.controlapi.data import volumes
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.controlapi.secrets import secrets_configs
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.datasets import rows
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.requests import audit, requests, rights
from swarm.manager.core.store import Store
from swarm.model.messages import copy_with
from swarm.model.networks.networks import NONE
from swarm.model.nodes.runtimes import PROCESS_RUNTIME
from swarm.model.stacks.project_files import files_image_name
from swarm.model.stacks.stacks import PROJECT_LABEL, STACK_LABEL
from swarm.model.volumes import is_anonymous_name, is_folder

ADMIN = api.User(spec=api.UserSpec(role=api.USER_ROLE_ADMIN))
_BIND_OPTIONS = "{key: 'device' value: '/'}, {key: 'type' value: 'none'}, {key: 'o' value: 'bind'}"
_PROXY_LABEL = "labels {key: 'traefik.enable' value: 'true'}"
# These are parts of specs on both sides of each rule. A random stack replaces each $.
_CONTAINER_SETTINGS = (
    _PROXY_LABEL,
    *("privileged: true", "host_pid: true", "host_ipc: true", "devices {source: '/dev/fuse'}"),
    *("capability_add: 'SYS_ADMIN'", "capability_add: 'CAP_CHOWN'"),
    *("oom_score_adj: -1", "oom_score_adj: 1", "ulimits {name: 'nice'}", "ulimits {name: 'core'}"),
    *("privileges {selinux_disable: true}", "privileges {no_new_privileges: true}"),
    *(f"sysctls {{key: '{key}' value: '1'}}" for key in ("kernel.shmmax", "net.core.somaxconn")),
    *("secrets {secret_name: '$_key'}", "configs {config_name: '$_site'}"),
    *(f"labels {{key: '{key}' value: '$'}}" for key in (PROJECT_LABEL, "com.docker.swarm.x", "x")),
    "mounts {target: '/v' type: MOUNT_TYPE_BIND source: '/etc'}",
    "mounts {target: '/v' type: MOUNT_TYPE_TMPFS}",
    *(
        f"mounts {{target: '/v' type: MOUNT_TYPE_VOLUME {rest}}}"
        for rest in (
            *("", "source: '$_v'", "source: '$_{{.Task.Slot}}'", "source: '${{.Task.Slot}}_v'"),
            f"source: '$_v' volume_options [{_BIND_OPTIONS}]",
            f"volume_labels {{key: '{STACK_LABEL}' value: '$'}}",
        )
    ),
)
_DOMAIN_SETTINGS = (
    *("middlewares: '$_login'", "allow: '192.0.2.0/24'"),
    f"passwords {{key: 'anna' value: '{PASSWORD_HASH}'}}",
)
_SETTINGS = (
    *(f"task {{container {{{setting}}}}}" for setting in _CONTAINER_SETTINGS),
    *(f"task {{log_driver {{name: '{name}'}}}}" for name in ("syslog", "local")),
    "task {log_driver {name: 'json-file' options {key: 'path' value: '/etc/x'}}}",
    *(f"task {{networks {{network_id: '{name}'}}}}" for name in ("host", "$_net")),
    *(f"task {{networks {{network_id: '$_net' aliases: '{name}'}}}}" for name in ("db", "a.test")),
    *(
        f"endpoint {{ports {{target_port: 80 published_port: {number}}}}} "
        "task {networks {network_id: '$_net'}}"
        for number in (0, 8999, 9000, 9001, 9002)
    ),
    "depends_on {service_name: '$_db'}",
    *(f"domains {{name: '{name}' port: 80}}" for name in ("a.example", "*.example", "a.test")),
    *(f"domains {{name: 'a.example' port: 80 {setting}}}" for setting in _DOMAIN_SETTINGS),
    f"annotations {{{_PROXY_LABEL}}}",
    f"annotations {{labels {{key: '{STACK_LABEL}' value: '$'}}}}",
)

# A method, its request, and whether the user may call it.
_Call = tuple[str, Message, bool]


class Probes:
    def __init__(self, store: Store, user: api.User, rng: random.Random) -> None:
        self._store = store
        self._user = user
        self._grants = user.spec
        self._rng = rng
        self._ids = requests.RequestIds("probe")

    def check_all(self) -> None:
        self._try_tokens()
        own = [name for name in STACKS if owns(self._grants, name)]
        for setting in _SETTINGS:
            self._try_setting(self._rng.choice(own), setting)
        self._try_objects()
        self._try_lists()
        self._try_audit_log()
        for method, request, is_allowed in (*self._list_calls(), *self._list_service_calls()):
            call = partial(rights.check_call, self._store, self._user, method, request)
            self._expect(request, _find_error(call), is_allowed)

    def _expect(self, request: Message, error: str, is_allowed: bool) -> None:
        if bool(error) == is_allowed:
            rule = "an allowed request isn't refused" if error else "a forbidden request is refused"
            detail = f"{self._grants} sends {type(request).__name__} {request} {error}"
            raise Violation(rule, " ".join(detail.split()))

    def _try_change(self, build: Callable[[], api.Transaction], is_allowed: bool) -> None:
        try:
            transaction = build()
            requests.check_transaction(self._store, ADMIN, transaction)
        except InvalidRequest:
            return  # Nobody could do this now.
        check = partial(requests.check_transaction, self._store, self._user, transaction)
        self._expect(transaction, _find_error(check), is_allowed)

    def _try_tokens(self) -> None:
        store = self._store
        for user in store.rows(api.User):
            for token in user.tokens:
                caller = rights.identify_token(store, token.id)
                for now_ns in (token.expires_at_ns - 1, token.expires_at_ns):
                    error = _find_error(partial(rights.user_of, store, caller, now_ns))
                    self._expect(token, error, now_ns < token.expires_at_ns)
                revoke = partial(users.remove_token, store, token.id, TEAM)
                self._try_change(revoke, user.id == self._user.id)
        promoted = copy_with(self._user)
        promoted.spec.role = api.USER_ROLE_ADMIN
        del promoted.tokens[:1]
        self._try_change(partial(objects.replace, promoted, TEAM), False)

    def _try_setting(self, stack: str, setting: str) -> None:
        spec = specs.new_spec(f"{stack}_new")
        text_format.Merge(setting.replace("$", self._rng.choice([stack, *STACKS])), spec)
        self._try_spec(spec, stack_of(spec.annotations) == stack)

    def _try_spec(self, spec: api.ServiceSpec, is_allowed: bool) -> None:
        store = self._store
        if not (spec.task.networks or spec.domains):
            spec.task.networks.add(network_id=NONE)
        is_allowed = is_allowed and may_write(self._grants, spec)
        self._try_change(partial(service.create, store, spec, self._ids, TEAM), is_allowed)

    def _try_objects(self) -> None:
        """Create an object of each kind in each stack, and remove the objects that exist."""
        store, grants, ids = self._store, self._grants, self._ids
        for name in ("new", *(f"{stack}_new" for stack in STACKS)):
            named, is_own = api.Annotations(name=name), may_change(grants, prefix_of(name))
            for kind in (api.SecretSpec, api.ConfigSpec):
                spec = kind(annotations=named, data=b"x")
                self._try_change(partial(secrets_configs.create, store, spec, ids, TEAM), is_own)
            for subnet in ("", "10.77.0.0/24"):
                network = api.NetworkSpec(annotations=named, subnet=subnet)
                self._try_change(
                    partial(networks.create, store, network, ids, TEAM), is_own and not subnet
                )
            for options in ({}, {"type": "none", "o": "bind", "device": "/"}):
                create = partial(
                    volumes.create, store, api.Volume(name=name, options=options), ids, TEAM
                )
                self._try_change(create, is_own and (grants.host_access or not options))
        for row in (*store.rows(api.Secret), *store.rows(api.Config), *store.rows(api.Network)):
            is_own = may_change(grants, stack_of(row.spec.annotations))
            self._try_change(partial(objects.delete_row, row, TEAM), is_own)
        for node in store.nodes():
            self._try_change(partial(objects.replace, node, TEAM), False)

    def _list_calls(self) -> Iterator[_Call]:
        grants = self._grants
        yield "ListNodes", api.ListNodesRequest(), True
        yield "ListUsers", api.ListUsersRequest(), False
        yield "Watch", api.WatchRequest(tables=[api.TABLE_TASK]), True
        yield "Watch", api.WatchRequest(tables=[api.TABLE_USER]), False
        yield "PruneImages", api.PruneImagesRequest(), False
        yield (
            "Plan",
            api.PlanRequest(changes=[api.PlannedChange(update_node=api.UpdateNodeRequest())]),
            False,
        )
        yield (
            "CreateTransfer",
            api.CreateTransferRequest(kind=api.TRANSFER_KIND_STATE_BACKUP),
            False,
        )
        for stack in STACKS:
            is_own, deploy = may_change(grants, stack), api.DeployStackRequest(name=stack)
            yield "StackHistory", api.StackHistoryRequest(name=stack), owns(grants, stack)
            yield "DeployStack", deploy, is_own
            yield "Plan", api.PlanRequest(changes=[api.PlannedChange(deploy_stack=deploy)]), is_own
            yield "RecordAdvice", api.RecordAdviceRequest(name=stack), is_own
            yield "EndCanaries", api.EndCanariesRequest(stack=stack), is_own
            yield "TagImage", api.TagImageRequest(target=f"{stack}/web"), is_own
            files = api.SaveImageRequest(references=[files_image_name(stack, "./site")])
            yield "SaveImage", files, is_own
            yield "PushImage", api.PushImageRequest(reference=f"{stack}.example/web"), False
            yield (
                "RemoveVolumes",
                api.RemoveVolumesRequest(volumes=[api.VolumePlace(name=f"{stack}_v")]),
                is_own,
            )
            yield "LeaveVolumes", api.LeaveVolumesRequest(service=f"{stack}_db"), is_own
            reset = api.CreateTransferRequest(kind=api.TRANSFER_KIND_RESET, volumes=[f"{stack}_v"])
            yield "CreateTransfer", reset, is_own
            backup = api.CreateTransferRequest(kind=api.TRANSFER_KIND_BACKUP)
            may_save = is_own and all(may_change(grants, one) for one in self._list_saved(stack))
            yield "CreateTransfer", copy_with(backup, name=stack), may_save
            yield "CreateTransfer", copy_with(backup, name=f"{stack}_v"), is_own
            yield "ListBackups", api.ListBackupsRequest(name="_cluster"), False

    def _list_saved(self, stack: str) -> Iterator[str]:
        """Yield the stack of each named volume in a backup that the stack's services have left."""
        for volume in (one for row in rows.of_owner(self._store, stack) for one in row.volumes):
            mounting = (one.spec.annotations for _, one in rows.list_users(self._store, volume))
            is_named = not (is_folder(volume.name) or is_anonymous_name(volume.name))
            if is_named and stack not in map(stack_of, mounting):
                yield prefix_of(volume.name)

    def _list_service_calls(self) -> Iterator[_Call]:
        store, grants = self._store, self._grants
        for row in store.services():
            stack = stack_of(store.current_spec(row.id).annotations)
            may_read, is_own = owns(grants, stack), may_change(grants, stack)
            yield "ServiceLogs", api.ServiceLogsRequest(references=[row.name]), may_read
            yield "ServiceHistory", api.ServiceHistoryRequest(reference=row.name), may_read
            yield "Explain", api.ExplainRequest(service=row.name), may_read
            yield "RemoveService", api.RemoveServiceRequest(reference=row.name), is_own
            for task in store.tasks_of_service(row.id):
                yield "Explain", api.ExplainRequest(task=task.id), may_read
                spec = copy_with(store.spec(row.id, task.revision) or api.ServiceSpec())
                if stack and not stack_of(spec.annotations):  # An admin has given it to the stack.
                    spec.annotations.labels[STACK_LABEL] = stack
                runtime = (store.node(task.node_id) or api.Node()).description.engine.runtime
                is_confined = grants.host_access or runtime != PROCESS_RUNTIME
                may_enter = is_own and is_confined and may_write(grants, spec)
                yield "Attach", api.AttachInput(start=api.AttachStart(reference=task.id)), may_enter
                yield "ReadFiles", api.ReadFilesRequest(task_id=task.id), may_enter
                yield "ListProcesses", api.ListProcessesRequest(task_id=task.id, ps_args="e"), False

    def _try_lists(self) -> None:
        store = self._store
        for config in store.rows(api.Config):
            self._try_answer(api.ListConfigsResponse(configs=[config]), config.spec.annotations)
        for row in store.services():
            spec = store.current_spec(row.id)
            tasks = [
                api.TaskView(task=task, spec=store.spec(row.id, task.revision))
                for task in store.tasks_of_service(row.id)
            ]
            watched = api.Object(service_revision=store.revision_row(row.id, row.revision))
            for answer in (
                api.ListServicesResponse(services=[api.ServiceView(service=row, spec=spec)]),
                api.ListTasksResponse(tasks=tasks),
                api.WatchResponse(events=[api.WatchEvent(object=watched)]),
            ):
                self._try_answer(answer, spec.annotations)

    def _try_audit_log(self) -> None:
        for record in (stored.to_message() for stored in self._store.audit.all_records()):
            is_own = {owns(self._grants, stack) for stack in record.stacks} == {True}
            error = "" if audit.may_read(self._user, record) else "the record is hidden"
            self._expect(record, error, is_own or record.caller.user_id == self._user.id)

    def _try_answer(self, answer: Message, subject: api.Annotations) -> None:
        whole, name = answer.SerializeToString(), subject.name.encode()
        list(rights.hide_fields(self._store, self._user, answer))
        shown = answer.SerializeToString()
        if owns(self._grants, stack_of(subject)):
            is_right = len(shown) == len(whole)
        else:
            is_right = PRIVATE_TEXT.encode() not in shown and (name in shown) == (name in whole)
        if not is_right:
            raise Violation(
                "a user sees all names, but only its own stacks' details",
                f"a user of {self._grants.stacks} gets {type(answer).__name__} of {subject.name}",
            )


def _find_error(call: Callable[[], object]) -> str:
    try:
        call()
    except InvalidRequest as error:
        return error.message
    return ""
