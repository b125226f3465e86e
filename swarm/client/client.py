"""The typed client, with one attribute for each kind of object: `client.services.get("web")`.

A `reference` is a name, an ID or a unique ID prefix. A `version` is the `meta.version` that the
caller last read. The messages and their fields are documented in `protos/`.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any, Generic, Self, TypeVar

from swarm import api
from swarm.client.connection import Connection, retry_on_conflict
from swarm.client.contexts import (
    DEFAULT,
    choose_name,
    find_managers,
    read_last_manager,
    save_last_manager,
    save_token,
)
from swarm.client.endpoints import Endpoint, parse_endpoints
from swarm.client.errors import SwarmError
from swarm.model.calls.acting import claimed_name
from swarm.model.limits import HANG_TIMEOUT_S, NODE_WORK_S_MAX, REPOSITORY_WORK_S_MAX
from swarm.model.quoting import quote_word

Item = TypeVar("Item")
Spec = TypeVar("Spec")

# swarmd waits for its manager and then for its agent. It knows why they fail, so it must end first.
_START_TIMEOUT_S = 3 * HANG_TIMEOUT_S
# Leaving the cluster can take a long time, because each task gets its full stop grace period.
_LEAVE_TIMEOUT_S = 24 * 3600.0
# A backup can hold many gigabytes of images.
_RESTORE_TIMEOUT_S = 24 * 3600.0
_LOAD_TIMEOUT_S = 3600.0
_SEND_TIMEOUT_S = 60.0
_READY_POLL_S = 0.05

# Files are in the container of the task with this id, or in a volume.
FilePlace = str | api.VolumePlace


class Client(Connection):
    """A client for one cluster. Use it as a context manager. Failed calls raise SwarmError."""

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        credentials: api.Credentials | None = None,
        *,
        acts_for: str = "",
        **timeouts: float,
    ) -> None:
        super().__init__(endpoints, credentials, acts_for=acts_for, **timeouts)
        self.services = Services(self, "Service")
        self.tasks = Tasks(self)
        self.containers = Containers(self)
        self.nodes = Nodes(self, "Node")
        self.secrets = SpecCollection[api.Secret, api.SecretSpec](self, "Secret")
        self.configs = Configs(self, "Config")
        self.networks = Networks(self, "Network")
        self.stacks = Stacks(self)
        self.images = Images(self)
        self.registry = Registry(self)
        self.volumes = Volumes(self)
        self.backups = Backups(self)
        self.backup_targets = BackupTargets(self)
        self.transfers = Transfers(self)
        self.channels = Channels(self, "Channel")
        self.users = Users(self, "User")
        self.cluster = Cluster(self)
        self.daemon = Daemon(self)

    @classmethod
    def from_env(
        cls,
        environment: Mapping[str, str] = os.environ,
        *,
        hosts: Sequence[str] = (),
        context: str = "",
        warn: Callable[[str], None] = lambda _warning: None,
    ) -> Self:
        """Return a client for the cluster that swarmctl would connect to.

        `hosts` and `context` correspond to the `-H` and `--context` flags. A context follows the
        managers' addresses. SWARM_TOKEN can't be rewritten, so `warn` is called if it is outdated.
        """
        endpoints, credentials = find_managers(environment, hosts, context)
        is_remote = not any(endpoint.is_unix for endpoint in endpoints)
        acts_for = claimed_name(environment, has_token=is_remote)
        client = cls(endpoints, credentials, acts_for=acts_for)
        name = choose_name(environment, hosts, context)
        first_addresses = list(credentials.manager_addresses) if credentials else []
        is_given = hosts or environment.get("SWARM_HOST")
        follows_token = not is_given and [one.name for one in endpoints] == first_addresses

        def adopt_token(token: api.Credentials) -> None:
            # With -H, the answer may come from a restored copy of the cluster.
            addresses = token.manager_addresses if follows_token else first_addresses
            save_token(environment, name, token, addresses)
            if not follows_token:
                return
            current = parse_endpoints(token.manager_addresses)
            # Endpoints are only added, because calls in progress know theirs by its position.
            client.endpoints += [one for one in current if one not in client.endpoints]
            if name == DEFAULT and set(token.manager_addresses) != set(first_addresses):
                warn(
                    "The managers have changed since SWARM_TOKEN was created. Create a new token, "
                    f"or set SWARM_HOST={quote_word(','.join(token.manager_addresses))}."
                )

        client._on_token_update = adopt_token
        client._context = "" if name == DEFAULT else name
        if name != DEFAULT and not hosts:
            names, last = [one.name for one in endpoints], read_last_manager(environment, name)
            client._current = client._last_answering = names.index(last) if last in names else 0
            client._on_failover = partial(save_last_manager, environment, name)
        return client


class _Calls:
    def __init__(self, connection: Connection) -> None:
        self._connection = connection


class Collection(_Calls, Generic[Item]):
    """Gets, lists and removes the cluster's objects of one kind, such as services or nodes."""

    def __init__(self, connection: Connection, kind: str) -> None:
        super().__init__(connection)
        self._kind = kind
        self._field = kind.lower()

    def get(self, reference: str) -> Item:
        return getattr(self._call(f"Get{self._kind}", reference=reference), self._field)

    def list(self, *, deadline_s: float | None = None) -> Sequence[Item]:
        return getattr(self._call(f"List{self._kind}s", deadline_s), f"{self._field}s")

    def remove(self, reference: str) -> Sequence[str] | None:
        self._call(f"Remove{self._kind}", reference=reference)

    def _call(self, method: str, deadline_s: float | None = None, /, **fields: object) -> Any:
        request = getattr(api, f"{method}Request")(**fields)
        return self._connection.call(lambda s: getattr(s.control, method), request, deadline_s)


class SpecCollection(Collection[Item], Generic[Item, Spec]):
    """A collection whose objects are created and updated from a spec, such as secrets."""

    def create(self, spec: Spec) -> Item:
        return getattr(self._call(f"Create{self._kind}", spec=spec), self._field)

    def update(self, object_id: str, version: int, spec: Spec) -> Item:
        fields = {f"{self._field}_id": object_id, "version": version, "spec": spec}
        return getattr(self._call(f"Update{self._kind}", **fields), self._field)


class Configs(SpecCollection[api.Config, api.ConfigSpec]):
    def list_certificates(self) -> Sequence[api.Config]:
        """List the certificate service's configs."""
        return self._call("ListConfigs", only_certificates=True).configs


class Services(Collection[api.ServiceView]):
    def list(self, *, deadline_s: float | None = None) -> Sequence[api.ServiceView]:
        short_specs = self._connection.short_specs
        return self._call("ListServices", deadline_s, short_specs=short_specs).services

    def list_domains(self) -> Sequence[api.ServedDomain]:
        """List all domains as the proxy must serve them. Only admins may do this."""
        request = api.ListDomainsRequest()
        return self._connection.call(lambda s: s.control.ListDomains, request).domains

    def get_existing(self, references: Sequence[str]) -> Sequence[api.ServiceView]:
        """Get several services in one call. Those that don't exist are left out."""
        return self._call("ListServices", references=references).services if references else ()

    def create(
        self, spec: api.ServiceSpec, *, registry_auth: str = ""
    ) -> api.CreateServiceResponse:
        """Create a service, without waiting for its tasks to start."""
        return self._call("CreateService", spec=spec, registry_auth=registry_auth)

    def update(self, request: api.UpdateServiceRequest) -> api.UpdateServiceResponse:
        """Update or roll back a service. Raise OutdatedError if the request's version is stale."""
        return self._connection.call(lambda s: s.control.UpdateService, request)

    def edit(
        self, reference: str, change: Callable[[api.ServiceSpec], object]
    ) -> api.UpdateServiceResponse:
        """Read the service's spec, let `change` modify it, and save it. Retry on conflicts."""

        def attempt() -> api.UpdateServiceResponse:
            view = self.get(reference)
            change(view.spec)
            key, version = view.service.id, view.service.meta.version
            return self._call("UpdateService", service_id=key, version=version, spec=view.spec)

        return retry_on_conflict(attempt)

    def run(self, reference: str, *, replace: bool = False) -> api.ServiceView:
        """Start a run of a scheduled job, without waiting. `replace` stops one that still works."""
        return self._call("RunService", reference=reference, replace=replace).service

    def remove(self, reference: str, *, check_index: int | None = None) -> Sequence[str]:
        """Remove a service, unless its spec changed after the store version `check_index`.

        Return the warnings about the data that it leaves.
        """
        return self._call("RemoveService", reference=reference, check_index=check_index).warnings

    def history(self, reference: str) -> api.ServiceHistoryResponse:
        return self._call("ServiceHistory", reference=reference)

    def logs(
        self, request: api.ServiceLogsRequest | Callable[[], api.ServiceLogsRequest]
    ) -> Iterator[api.ServiceLogsResponse]:
        return self._connection.follow(lambda s: s.control.ServiceLogs, request)


class Nodes(Collection[api.NodeView]):
    def update(self, request: api.UpdateNodeRequest) -> api.UpdateNodeResponse:
        return self._connection.call(lambda s: s.control.UpdateNode, request)

    def remove(
        self, reference: str, *, force: bool = False, abandon_volumes: bool = False
    ) -> Sequence[str]:
        """Remove a node, and return the warnings about the data that it had."""
        return self._call(
            "RemoveNode", reference=reference, force=force, abandon_volumes=abandon_volumes
        ).warnings

    def remove_stolen(self, request: api.RemoveStolenNodeRequest) -> api.RemoveStolenNodeResponse:
        """Take one step of the removal. `operations.roots.remove_stolen_node` takes all."""
        return self._connection.call(lambda s: s.control.RemoveStolenNode, request)

    def measure_disks(self) -> Iterator[api.NodeDiskUsage]:
        """Yield what uses the disk of each node. A node that wasn't measured has an `error`."""
        request = api.DiskUsageRequest(kinds=api.DiskItemKind.values())
        return self._connection.follow(lambda s: s.control.DiskUsage, request, resume=False)


class Networks(Collection[api.Network]):
    def create(self, spec: api.NetworkSpec) -> api.Network:
        """Create an overlay network and return it with its allocated subnet."""
        return self._call("CreateNetwork", spec=spec).network

    def remove(self, reference: str, *, prune: bool = False) -> None:
        """Remove a network. With `prune`, raise InUseError if a stack's rollback could need it."""
        self._call("RemoveNetwork", reference=reference, prune=prune)

    def connect(self, service_id: str, network: api.NetworkReference) -> None:
        """Add a network to a service's tasks, without replacing them or changing its spec."""
        self._connect(service_id=service_id, network=network)

    def disconnect(self, service_id: str, network_id: str) -> None:
        """Undo `connect`."""
        self._connect(service_id=service_id, network={"network_id": network_id}, disconnect=True)

    def _connect(self, **fields: object) -> None:
        retry_on_conflict(lambda: self._call("ConnectNetwork", None, **fields))

    def diagnose(self, service: str = "") -> Sequence[api.NetworkFault]:
        """Check connectivity between nodes and return the faults, optionally for one service."""
        request = api.DiagnoseNetworksRequest(service=service)
        return self._connection.call(
            lambda s: s.control.DiagnoseNetworks, request, work_s=NODE_WORK_S_MAX
        ).faults


class Channels(Collection[api.Channel]):
    def create(self, name: str, url: str, *, stack: str = "") -> api.Channel:
        """Add a channel for all problems, or only for a stack's. `url` is a URL of apprise."""
        return self._call("CreateChannel", name=name, url=url, stack=stack).channel

    def test(self, reference: str) -> str:
        """Send one message to the channel, and return the hostname of the manager that sent it."""
        request = api.TestChannelRequest(reference=reference)
        return self._connection.call_once(
            lambda s: s.control.TestChannel(request, _SEND_TIMEOUT_S), current=True
        ).hostname


class Users(Collection[api.User]):
    """Users and their tokens. A token's key is made here, and never reaches a manager."""

    def create(self, spec: api.UserSpec, *, lifetime_ns: int = 0, description: str = "") -> str:
        """Create a user, and return a first token. It lasts a year unless `lifetime_ns` is set."""
        return self._issue_token("CreateUser", lifetime_ns, description, spec=spec)

    def update(self, user_id: str, version: int, spec: api.UserSpec) -> api.User:
        return self._call("UpdateUser", user_id=user_id, version=version, spec=spec).user

    def create_token(self, reference: str, *, lifetime_ns: int = 0, description: str = "") -> str:
        """Return another token of a user."""
        return self._issue_token("CreateToken", lifetime_ns, description, reference=reference)

    def remove_token(self, token_id: str) -> None:
        self._call("RemoveToken", reference=token_id)

    def get_caller(self) -> api.GetCallerResponse:
        """Return who the managers take this client for, and its rights."""
        return self._call("GetCaller")

    def audit(self, request: api.AuditRequest) -> Iterator[api.AuditResponse]:
        """Stream audit records. `request` is updated in place to resume after a failover."""
        for response in self._connection.follow(lambda s: s.control.Audit, request):
            request.after_number = response.last_number
            request.ClearField("tail")
            yield response

    def _issue_token(
        self, method: str, lifetime_ns: int, description: str, /, **fields: object
    ) -> str:
        # These imports are slow, and most commands don't need them.
        from swarm.security.certificates import create_request
        from swarm.security.user_tokens import format_token

        keys = create_request()
        token = api.TokenRequest(
            csr_pem=keys.csr_pem, lifetime_ns=lifetime_ns, description=description
        )
        credentials: api.Credentials = self._call(method, token=token, **fields).credentials
        credentials.key_pem = keys.key_pem
        return format_token(credentials)


class Tasks(_Calls):
    def get(self, reference: str) -> api.TaskView:
        request = api.GetTaskRequest(reference=reference)
        return self._connection.call(lambda s: s.control.GetTask, request).task

    def list(
        self,
        *,
        service_ids: Iterable[str] | None = None,
        node_ids: Iterable[str] | None = None,
        deadline_s: float | None = None,
    ) -> Sequence[api.TaskView]:
        """List the tasks of the given services and nodes. An empty filter matches all tasks."""
        request = api.ListTasksRequest(service_ids=service_ids, node_ids=node_ids)
        request.short_specs = self._connection.short_specs
        return self._connection.call(lambda s: s.control.ListTasks, request, deadline_s).tasks

    def stats(self, request: api.StatsRequest) -> Iterator[api.StatsResponse]:
        return self._connection.follow(lambda s: s.control.Stats, request)

    def attach(self, inputs: Iterator[api.AttachInput]) -> Iterator[api.AttachOutput]:
        from swarm.client import direct_streams

        return direct_streams.attach(self._connection, inputs)

    def stat_path(self, place: FilePlace, path: str) -> api.PathStat:
        """Return the metadata of a path. Raise NotFoundError if it is missing."""
        request = api.ReadFilesRequest(**_to_fields(place), path=path, stat_only=True)
        [only] = self._connection.follow(lambda s: s.control.ReadFiles, request, resume=False)
        return only.stat

    def read_files(self, place: FilePlace, path: str) -> tuple[api.PathStat, Iterator[bytes]]:
        """Return the metadata of a path, and its content as tar chunks."""
        from swarm.client import direct_streams

        request = api.ReadFilesRequest(**_to_fields(place), path=path)
        return direct_streams.read_files(self._connection, request)

    def write_files(
        self, place: FilePlace, folder: str, archive: Iterable[bytes], *, keep_owner: bool = True
    ) -> None:
        """Unpack the chunks of a tar archive into a folder that exists.

        Without `keep_owner`, a volume's files keep their owners, and new ones get their folder's.
        """
        from swarm.client import direct_streams

        first = api.WriteFilesRequest(**_to_fields(place), path=folder, keep_owner=keep_owner)
        direct_streams.write_files(self._connection, first, archive)

    def read_root(self, task_id: str, *, list_changes: bool = False) -> Iterator[bytes]:
        """Yield a tar archive of a task's files without its mounts.

        With `list_changes`, yield Docker's JSON list of the differences from its image instead.
        """
        request = api.ReadRootRequest(task_id=task_id, list_changes=list_changes)
        pieces = self._connection.follow(lambda s: s.control.ReadRoot, request, resume=False)
        return (piece.data for piece in pieces)

    def commit(self, request: api.CommitContainerRequest) -> api.Image:
        """Create an image from a task's files, and add it to the cluster."""
        return self._connection.call_once(
            lambda s: s.control.CommitContainer(request, _LOAD_TIMEOUT_S), current=True
        ).image

    def list_processes(self, task_id: str, ps_args: str = "") -> api.ListProcessesResponse:
        request = api.ListProcessesRequest(task_id=task_id, ps_args=ps_args)
        return self._connection.call(lambda s: s.control.ListProcesses, request)


class Containers(_Calls):
    """Requests that return once they are stored. `operations.containers` waits for the outcome."""

    def start(self, service_id: str, restart: api.StopOptions | None = None) -> int:
        """Return the version from which on the container's service shows the outcome."""
        return self._call("Start", service_id=service_id, restart=restart).service_version

    def stop(self, service_or_task_id: str, options: api.StopOptions | None = None) -> None:
        self._call("Stop", id=service_or_task_id, options=options)

    def kill(self, task_id: str, signal: str) -> None:
        self._call("Kill", task_id=task_id, signal=signal)

    def _call(self, verb: str, /, **fields: object) -> Any:
        method, call = f"{verb}Container", self._connection.call
        new_request = getattr(api, f"{method}Request")
        # The request replaces tasks, whose status an agent may be changing at the same time.
        return retry_on_conflict(
            lambda: call(lambda s: getattr(s.control, method), new_request(**fields))
        )


class Stacks(_Calls):
    def deploy(self, request: api.DeployStackRequest) -> api.DeployStackResponse:
        return self._connection.call(lambda s: s.control.DeployStack, request)

    def history(self, name: str, *, brief: bool = False) -> Sequence[api.ReleaseView]:
        """Return the stack's releases, oldest first. Raise NotFoundError if it has none.

        With `brief`, return only those that `list_releases` has.
        """
        request = api.StackHistoryRequest(name=name, brief=brief)
        return self._connection.call(lambda s: s.control.StackHistory, request).releases

    def record_advice(self, name: str, advice: Iterable[api.Advice]) -> None:
        """Replace the warnings that `explain stack` shows, and that a deployment doesn't repeat."""
        request = api.RecordAdviceRequest(name=name, advice=advice)
        self._connection.call(lambda s: s.control.RecordAdvice, request)

    def list_releases(self) -> Sequence[api.ReleaseView]:
        """Return the serving releases and the newest release of each stack, oldest first."""
        request = api.ListReleasesRequest()
        return self._connection.call(lambda s: s.control.ListReleases, request).releases

    def rollback(self, request: api.RollbackStackRequest) -> api.RollbackStackResponse:
        """Return a stack to an earlier release, without waiting for its tasks."""
        return self._connection.call(lambda s: s.control.RollbackStack, request)

    def copy(self, request: api.CopyStackRequest) -> Sequence[str]:
        """Deploy a release under another name, without waiting. Return the warnings.

        The copy reaches nothing outside of itself, unless the request has `allow_outbound`.
        """
        return self._connection.call(lambda s: s.control.CopyStack, request).warnings

    def remove(self, name: str) -> api.RemoveStackResponse:
        request = api.RemoveStackRequest(name=name)
        return self._connection.call(lambda s: s.control.RemoveStack, request)


class Images(_Calls):
    def get(self, reference: str) -> api.GetImageResponse:
        request = api.GetImageRequest(reference=reference)
        return self._connection.call(lambda s: s.control.GetImage, request)

    def fetch(self, reference: str) -> api.Image:
        """Wait until the connected manager's node has a full copy of the image, and return it."""
        request = api.GetImageRequest(reference=reference, fetch=True)
        return self._connection.call_once(
            lambda s: s.control.GetImage(request, _LOAD_TIMEOUT_S), current=True
        ).image

    def list(self) -> Sequence[api.Image]:
        return self._connection.call(lambda s: s.control.ListImages, api.ListImagesRequest()).images

    def tag(self, source: str, target: str, *, build_digests: Iterable[str] = ()) -> None:
        request = api.TagImageRequest(source=source, target=target, build_digests=build_digests)
        self._connection.call(lambda s: s.control.TagImage, request)

    def remove(self, reference: str, *, force: bool = False) -> api.RemoveImageResponse:
        request = api.RemoveImageRequest(reference=reference, force=force)
        return self._connection.call(lambda s: s.control.RemoveImage, request)

    def prune(self, request: api.PruneImagesRequest) -> api.PruneImagesResponse:
        return self._connection.call(
            lambda s: s.control.PruneImages, request, work_s=NODE_WORK_S_MAX
        )

    def pull(self, reference: str, *, registry_auth: str = "") -> Iterator[api.ImageProgress]:
        """Pull an image and yield its progress. Nothing happens until the caller iterates."""
        request = api.PullImageRequest(reference=reference, registry_auth=registry_auth)
        return self._connection.follow(lambda s: s.control.PullImage, request, resume=False)

    def push(self, reference: str, *, registry_auth: str = "") -> Iterator[api.ImageProgress]:
        """Push an image to the registry that `reference` names, and yield progress messages."""
        request = api.PushImageRequest(reference=reference, registry_auth=registry_auth)
        return self._connection.follow(lambda s: s.control.PushImage, request, resume=False)

    def resolve(self, queries: Iterable[api.ImageQuery]) -> Sequence[api.ResolvedImage]:
        """Return each tag's digest, from the cluster or else from the image's registry."""
        request = api.ResolveImagesRequest(queries=queries)
        *_, answer = self._connection.follow(lambda s: s.control.ResolveImages, request)
        return answer.images

    def save(self, references: Iterable[str]) -> Iterator[api.SaveImageResponse]:
        from swarm.client import direct_streams

        request = api.SaveImageRequest(references=references)
        return direct_streams.save_images(self._connection, request)

    def load(self, chunks: Iterator[api.LoadImageRequest]) -> api.LoadImageResponse:
        from swarm.client import direct_streams

        return direct_streams.load_images(self._connection, chunks, _LOAD_TIMEOUT_S)

    def build(self, chunks: Iterator[api.BuildImageRequest]) -> Iterator[api.ImageProgress]:
        return self._connection.exchange(lambda s: s.control.BuildImage, chunks)


class Registry(_Calls):
    """The settings of the cluster's own registry."""

    def get(self) -> api.GetRegistryResponse:
        return self._connection.call(lambda s: s.control.GetRegistry, api.GetRegistryRequest())

    def update(self, request: api.UpdateRegistryRequest) -> None:
        self._connection.call(lambda s: s.control.UpdateRegistry, request)

    def check_access(self, push_name: str = "", blob_digest: str = "") -> str:
        """Return the user's id. Raise RefusedError unless it may pull, or push as `push_name`.

        With `blob_digest`, the user must also be allowed to read that blob.
        """
        request = api.CheckRegistryAccessRequest(push_name=push_name, blob_digest=blob_digest)
        return self._connection.call(lambda s: s.control.CheckRegistryAccess, request).user_id

    def create_certificate(self, csr_pem: bytes) -> bytes:
        """Have a server certificate issued for the registry, and return it as PEM.

        This call works only over a manager's unix socket.
        """
        request = api.CreateRegistryCertificateRequest(csr_pem=csr_pem)
        answer = self._connection.call(lambda s: s.control.CreateRegistryCertificate, request)
        return answer.certificate_pem


class Volumes(_Calls):
    def create(self, volume: api.Volume) -> api.Volume:
        """Store a volume's definition. A node creates the volume when a task first mounts it."""
        request = api.CreateVolumeRequest(volume=volume)
        return self._connection.call(lambda s: s.control.CreateVolume, request).volume

    def remove_definition(self, reference: str) -> None:
        request = api.RemoveVolumeDefinitionRequest(reference=reference)
        self._connection.call(lambda s: s.control.RemoveVolumeDefinition, request)

    def list(self, *, deadline_s: float | None = None) -> api.ListVolumesResponse:
        request = api.ListVolumesRequest()
        return self._connection.call(lambda s: s.control.ListVolumes, request, deadline_s)

    def find_paths(self, paths: Iterable[str]) -> api.FindPathsResponse:
        """Ask all nodes whether they have these absolute paths."""
        request = api.FindPathsRequest(paths=paths)
        return self._connection.call(lambda s: s.control.FindPaths, request)

    def remove(self, request: api.RemoveVolumesRequest) -> Sequence[api.VolumeRemoval]:
        return self._connection.call(lambda s: s.control.RemoveVolumes, request).removals

    def renew(self, place: api.VolumePlace, *, dry_run: bool = False) -> str:
        """Let an unnamed volume start empty, and return the name of the volume with its data."""
        request = api.RenewVolumeRequest(volume=place, dry_run=dry_run)
        return self._connection.call(lambda s: s.control.RenewVolume, request).name

    def compare_files(
        self, first: api.CompareFilesRequest, entries: Iterable[bytes] = ()
    ) -> api.CompareFilesResponse:
        """Ask a volume's node what it would do with a project's files, given as chunks of JSON."""
        requests = chain([first], (api.CompareFilesRequest(entries=data) for data in entries))
        return self._connection.call_once(lambda s: s.control.CompareFiles(requests), current=True)

    def leave(self, service: str, names: Iterable[str]) -> None:
        """Allow the service's next change to hide these volumes from it."""
        request = api.LeaveVolumesRequest(service=service, names=names)
        self._connection.call(lambda s: s.control.LeaveVolumes, request)

    def list_generations(self, name: str = "") -> Sequence[api.GenerationView]:
        """Return the generations of a stack's data, or of all data."""
        request = api.ListGenerationsRequest(name=name)
        return self._connection.call(
            lambda s: s.control.ListGenerations, request, work_s=NODE_WORK_S_MAX
        ).generations


class Backups(_Calls):
    """The content of the repositories. `client.transfers` makes and restores backups."""

    def list(
        self,
        name: str,
        target: str = "",
        *,
        with_snapshots: bool = False,
        deadline_s: float | None = None,
    ) -> api.ListBackupsResponse:
        """List the backups. With snapshots, the answer's `errors` say what couldn't be read."""
        request = api.ListBackupsRequest(name=name, target=target, with_snapshots=with_snapshots)
        work_s = REPOSITORY_WORK_S_MAX if deadline_s is None else 0.0
        return self._connection.call(
            lambda s: s.control.ListBackups, request, deadline_s, work_s=work_s
        )

    def read(
        self,
        request: api.ReadBackupRequest,
        on_source: Callable[[api.VolumeBackup], object] = lambda _: None,
    ) -> Iterator[bytes]:
        """Yield a file or folder as the chunks of a tar archive.

        `on_source` first gets the backup or snapshot that the managers have chosen.
        """
        for piece in self._connection.follow(lambda s: s.control.ReadBackup, request, resume=False):
            if piece.HasField("source"):
                on_source(piece.source)
            if piece.data:
                yield piece.data

    def prune(self, request: api.PruneBackupsRequest) -> Sequence[api.VolumeBackup]:
        """Delete the backups of ended series, and return them."""
        return self._connection.call(
            lambda s: s.control.PruneBackups, request, work_s=REPOSITORY_WORK_S_MAX
        ).backups


class BackupTargets(_Calls):
    def create(self, request: api.CreateBackupTargetRequest) -> api.BackupTarget:
        """Add a target. Raise SwarmError if it can't be reached, or has another password."""
        return self._connection.call(
            lambda s: s.control.CreateBackupTarget, request, work_s=REPOSITORY_WORK_S_MAX
        ).backup_target

    def list(self, *, deadline_s: float | None = None) -> Sequence[api.BackupTarget]:
        request = api.ListBackupTargetsRequest()
        answer = self._connection.call(lambda s: s.control.ListBackupTargets, request, deadline_s)
        return answer.backup_targets

    def update(self, request: api.UpdateBackupTargetRequest) -> api.UpdateBackupTargetResponse:
        """Change a target. Raise SwarmError if new keys don't open it."""
        return self._connection.call(
            lambda s: s.control.UpdateBackupTarget, request, work_s=REPOSITORY_WORK_S_MAX
        )

    def remove(self, reference: str) -> Sequence[str]:
        """Forget a target, and return warnings. The backups in it stay."""
        request = api.RemoveBackupTargetRequest(reference=reference)
        return self._connection.call(lambda s: s.control.RemoveBackupTarget, request).warnings

    def list_coverage(self) -> Sequence[api.Coverage]:
        """Return whether each volume, each folder and the cluster's state has a recent backup."""
        request = api.ListCoverageRequest()
        return self._connection.call(lambda s: s.control.ListCoverage, request).coverage


class Transfers(_Calls):
    """Backups, restores and moves of volumes. `operations.transfers` waits for them."""

    def create(self, request: api.CreateTransferRequest) -> api.CreateTransferResponse:
        """Start a transfer for each dataset that the request names, without waiting."""
        work_s = REPOSITORY_WORK_S_MAX if request.kind == api.TRANSFER_KIND_RESTORE else 0.0
        return self._connection.call(lambda s: s.control.CreateTransfer, request, work_s=work_s)

    def list(
        self, ids: Iterable[str] = (), *, with_progress: bool = False
    ) -> Sequence[api.TransferView]:
        """Return the running and recent transfers, oldest first, or only those with these IDs."""
        request = api.ListTransfersRequest(ids=ids, with_progress=with_progress)
        return self._connection.call(lambda s: s.control.ListTransfers, request).transfers

    def send_archive(self, transfer_id: str, archive: Iterable[bytes]) -> None:
        """Send the chunks of a tar archive to an import that waits for them."""
        first = api.SendArchiveRequest(transfer_id=transfer_id)
        requests = chain([first], (api.SendArchiveRequest(data=data) for data in archive))
        self._connection.call_once(lambda s: s.control.SendArchive(requests), current=True)

    def cancel(self, transfer_id: str) -> None:
        request = api.CancelTransferRequest(id=transfer_id)
        self._connection.call(lambda s: s.control.CancelTransfer, request)


class Cluster(_Calls):
    def get(self, *, deadline_s: float | None = None) -> api.ClusterView:
        request = api.GetClusterRequest()
        return self._connection.call(lambda s: s.control.GetCluster, request, deadline_s).cluster

    def get_usage(self, request: api.GetUsageRequest) -> Sequence[api.Usage]:
        """Return the CPU, memory and disk that some nodes and services use, or have used."""
        return self._connection.call(lambda s: s.control.GetUsage, request).usages

    def update(self, version: int, spec: api.ClusterSpec) -> api.ClusterView:
        request = api.UpdateClusterRequest(version=version, spec=spec)
        return self._connection.call(lambda s: s.control.UpdateCluster, request).cluster

    def join_tokens(
        self, *, rotate_worker: bool = False, rotate_manager: bool = False
    ) -> api.JoinTokensResponse:
        request = api.JoinTokensRequest(rotate_worker=rotate_worker, rotate_manager=rotate_manager)
        return self._connection.call(lambda s: s.control.JoinTokens, request)

    def unlock_key(self, *, rotate: bool = False) -> str:
        """Return the key that unlocks restarted managers, or "" if autolock is off."""
        request = api.UnlockKeyRequest(rotate=rotate)
        return self._connection.call(lambda s: s.control.UnlockKey, request).unlock_key

    def rotate_root(self, *, force: bool = False) -> None:
        """Replace the root and the join tokens, without waiting for the nodes to renew."""
        self._connection.call(lambda s: s.control.RotateRoot, api.RotateRootRequest(force=force))

    def plan(
        self, changes: Iterable[api.PlannedChange], image_names: Iterable[str] = ()
    ) -> api.PlanResponse:
        """Return what the changes would do. Raise an error if they or these names are refused."""
        request = api.PlanRequest(changes=changes, image_names=image_names)
        return self._connection.call(lambda s: s.control.Plan, request)

    def end_canaries(self, request: api.EndCanariesRequest) -> api.EndCanariesResponse:
        """Promote or abort the canaries of a service or a stack, without waiting for the tasks."""
        return self._connection.call(lambda s: s.control.EndCanaries, request)

    def explain(self, request: api.ExplainRequest) -> api.ExplainResponse:
        return self._connection.call(lambda s: s.control.Explain, request)

    def check_health(self, request: api.CheckHealthRequest) -> api.CheckHealthResponse:
        """Say whether a stack or a service works now. Each of its domains gets a request."""
        return self._connection.call(
            lambda s: s.control.CheckHealth, request, work_s=NODE_WORK_S_MAX
        )

    def drill(self, request: api.DrillRequest) -> Iterator[api.DrillResponse]:
        """Yield an overview, and then what each loss of nodes would break."""
        return self._connection.follow(lambda s: s.control.Drill, request, resume=False)

    def watch_problems(self, *, with_drill: bool = False) -> Iterator[api.WatchProblemsResponse]:
        """Yield the list of problems, at first and whenever it changes."""
        request = api.WatchProblemsRequest(with_drill=with_drill)
        return self._connection.follow(lambda s: s.control.WatchProblems, request, resume=False)

    def watch(
        self, request: api.WatchRequest | Callable[[], api.WatchRequest]
    ) -> Iterator[api.WatchResponse]:
        return self._connection.follow(lambda s: s.control.Watch, request)

    def events(self, request: api.EventsRequest) -> Iterator[api.EventsResponse]:
        """Stream cluster events. `request` is updated in place to resume after a failover."""
        for response in self._connection.follow(lambda s: s.control.Events, request):
            yield response
            request.after_store_version = response.store_version or request.after_store_version

    def backup(
        self, passphrase: str, *, without_images: bool = False
    ) -> Iterator[api.BackupResponse]:
        """Stream an encrypted backup. If a response has `begins` set, discard earlier data."""
        request = api.BackupRequest(passphrase=passphrase, without_images=without_images)
        return self._connection.follow(lambda s: s.control.Backup, request)


class Daemon(_Calls):
    """The API of a single node's daemon. Only `info` uses retries and failover."""

    def info(self, *, deadline_s: float | None = None) -> api.InfoResponse:
        return self._connection.call(lambda s: s.daemon.Info, api.InfoRequest(), deadline_s)

    def probe(self, timeout_s: float) -> api.InfoResponse:
        return self._connection.call_once(lambda s: s.daemon.Info(api.InfoRequest(), timeout_s))

    def init(
        self, request: api.InitRequest, timeout_s: float = _START_TIMEOUT_S
    ) -> api.InitResponse:
        return self._connection.call_once(lambda s: s.daemon.Init(request, timeout_s))

    def await_ready(self, node_id: str) -> None:
        """Wait until a new manager's node can take tasks, or until it reports a problem.

        This never raises an error, because the cluster exists anyway.
        """
        deadline = time.monotonic() + HANG_TIMEOUT_S
        nodes = Nodes(self._connection, "Node")
        with suppress(SwarmError):
            while nodes.get(node_id).node.status.state != api.NODE_STATE_READY:
                if self.info().error or time.monotonic() > deadline:
                    return
                time.sleep(_READY_POLL_S)

    def join(
        self, request: api.JoinRequest, timeout_s: float = _START_TIMEOUT_S
    ) -> api.JoinResponse:
        return self._connection.call_once(lambda s: s.daemon.Join(request, timeout_s))

    def leave(self, *, force: bool = False) -> api.LeaveResponse:
        request = api.LeaveRequest(force=force)
        return self._connection.call_once(lambda s: s.daemon.Leave(request, _LEAVE_TIMEOUT_S))

    def resume(self, advertise_address: str = "") -> None:
        """Let this machine continue as its node, although its hardware has changed."""
        request = api.ResumeRequest(advertise_address=advertise_address)
        self._connection.call_once(lambda s: s.daemon.Resume(request, _START_TIMEOUT_S))

    def unlock(self, unlock_key: str) -> None:
        request = api.UnlockRequest(unlock_key=unlock_key)
        self._connection.call_once(lambda s: s.daemon.Unlock(request, _START_TIMEOUT_S))

    def restore(self, chunks: Iterator[api.RestoreRequest]) -> api.RestoreResponse:
        return self._connection.call_once(lambda s: s.daemon.Restore(chunks, _RESTORE_TIMEOUT_S))


def _to_fields(place: FilePlace) -> dict[str, Any]:
    return {"task_id": place} if isinstance(place, str) else {"volume": place}
