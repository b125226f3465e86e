"""The read-only interface to the cluster's state, with or without uncommitted changes."""

from abc import ABC, abstractmethod
from collections.abc import Collection, Hashable, Iterator, Sequence
from typing import Any

from swarm import api
from swarm.manager.core.store.address_index import AddressIndex
from swarm.manager.core.store.kinds import (
    KIND_BY_TYPE,
    Index,
    Row,
    StoreObject,
    by_awaited_service,
    by_hostname,
    by_ingress,
    by_keeper,
    by_port,
    by_readiness,
    by_revision,
    by_role,
    by_stack,
    by_stack_label,
    by_used_object,
)
from swarm.manager.core.store.objects import hostname_of, is_down, revision_id
from swarm.model.images.login import login_for
from swarm.model.services.tasks import is_healthy, runs_as_desired


class View(ABC):
    """Read-only access to the cluster's state.

    Never mutate a returned message. Returned collections may be live, so copy them before the store
    changes. They are in insertion order, which is the same in every replay.
    """

    addresses: AddressIndex

    @property
    @abstractmethod
    def store_version(self) -> int:
        """A counter that increases with each transaction that changes something."""

    @abstractmethod
    def get(self, row_type: type[Row], key: str) -> Row | None: ...

    @abstractmethod
    def rows(self, row_type: type[Row]) -> Collection[Row]:
        """Return all rows of a type. Avoid this on hot paths, because tables can be large."""

    @abstractmethod
    def find(self, row_type: type[Row], index: Index[Row], key: Hashable) -> Collection[Row]:
        """Return the rows that have this key in an index registered in `kinds.py`."""

    @abstractmethod
    def index_keys(self, row_type: type[Row], index: Index[Row]) -> Collection[Any]:
        """Return the keys that committed rows have in an index, in arbitrary order."""

    @abstractmethod
    def cluster(self) -> api.Cluster | None: ...
    @abstractmethod
    def tasks_of_service(self, service_id: str) -> Collection[api.Task]: ...
    @abstractmethod
    def tasks_of_node(self, node_id: str) -> Collection[api.Task]: ...

    @abstractmethod
    def tasks_of_slot(self, service_id: str, slot: int, node_id: str = "") -> Collection[api.Task]:
        """Return a replica's past and current tasks. Global services use slot 0 and a node id."""

    @abstractmethod
    def revisions_of_service(self, service_id: str) -> Sequence[int]:
        """Return the numbers of the service's stored revisions, oldest first."""

    @abstractmethod
    def revision_uses(self, service_id: str, revision: int) -> int:
        """Return the number of tasks that refer to the revision, including ended tasks."""

    @abstractmethod
    def services_using(self, table: api.Table.ValueType, key: str) -> list[str]:
        """Return the sorted names of the services that use an object, such as a secret."""

    @abstractmethod
    def ids_with_prefix(self, table: api.Table.ValueType, prefix: str, limit: int = 2) -> list[str]:
        """Return up to `limit` ids that start with `prefix`, in sorted order."""

    @abstractmethod
    def tasks_unassigned(self) -> Collection[api.Task]:
        """Return the tasks that are meant to run but have not reached the ASSIGNED state."""

    @abstractmethod
    def services_to_prune(self) -> Collection[str]:
        """Return the ids of current or removed services that have old revisions to delete."""

    def get_by_name(self, row_type: type[Row], name: str) -> Row | None:
        names = KIND_BY_TYPE[row_type].names
        assert names is not None, "this type has no unique names"
        return next(iter(self.find(row_type, names, name)), None)

    def node(self, node_id: str) -> api.Node | None:
        return self.get(api.Node, node_id)

    def service(self, service_id: str) -> api.Service | None:
        return self.get(api.Service, service_id)

    def task(self, task_id: str) -> api.Task | None:
        return self.get(api.Task, task_id)

    def secret(self, secret_id: str) -> api.Secret | None:
        return self.get(api.Secret, secret_id)

    def config(self, config_id: str) -> api.Config | None:
        return self.get(api.Config, config_id)

    def image(self, image_id: str) -> api.Image | None:
        return self.get(api.Image, image_id)

    def member(self, raft_id: int) -> api.Member | None:
        return self.get(api.Member, str(raft_id))

    def revision_row(self, service_id: str, revision: int) -> api.ServiceRevision | None:
        return self.get(api.ServiceRevision, revision_id(service_id, revision))

    def spec(self, service_id: str, revision: int) -> api.ServiceSpec | None:
        row = self.get(api.ServiceRevision, revision_id(service_id, revision))
        return row.spec if row is not None else None

    def current_spec(self, service_id: str) -> api.ServiceSpec:
        """Return the service's newest spec, or an empty one if the service was removed."""
        service = self.service(service_id)
        return (self.spec(service_id, service.revision) if service else None) or api.ServiceSpec()

    def nodes(self) -> Collection[api.Node]:
        return self.rows(api.Node)

    def services(self) -> Collection[api.Service]:
        return self.rows(api.Service)

    def tasks(self) -> Collection[api.Task]:
        return self.rows(api.Task)

    def running_tasks(self, service_id: str) -> list[api.Task]:
        """Return the service's tasks that run and are meant to."""
        return list(filter(runs_as_desired, self.tasks_of_service(service_id)))

    def is_serving(self, task: api.Task) -> bool:
        """Return True if the task runs as desired, on a node that is up."""
        return runs_as_desired(task) and not is_down(self.node(task.node_id))

    def is_healthy(self, task: api.Task) -> bool:
        return is_healthy(task, self.spec(task.service_id, task.revision) or api.ServiceSpec())

    def members(self) -> Collection[api.Member]:
        return self.rows(api.Member)

    def current_members(self) -> list[api.Member]:
        """Return the voters and learners, without the members that were removed."""
        return [member for member in self.members() if not member.removed]

    def voters(self) -> list[api.Member]:
        return [member for member in self.current_members() if not member.learner]

    def node_name(self, node_id: str) -> str:
        """Return a node's hostname, or its id if the node was removed."""
        return hostname_of(self.node(node_id) or api.Node(id=node_id))

    def images(self) -> Collection[api.Image]:
        return self.rows(api.Image)

    def service_by_name(self, name: str) -> api.Service | None:
        return self.get_by_name(api.Service, name)

    def nodes_by_hostname(self, hostname: str) -> Collection[api.Node]:
        return self.find(api.Node, by_hostname, hostname)

    def nodes_not_ready(self) -> Collection[api.Node]:
        return self.find(api.Node, by_readiness, key=False)

    @property
    def incarnation(self) -> int:
        """A counter that increases whenever the cluster is recreated, or 0 if not known yet."""
        cluster = self.cluster()
        return cluster.incarnation if cluster is not None else 0

    @property
    def is_test_restore(self) -> bool:
        """True if the cluster is a restored copy that must leave the living one alone."""
        cluster = self.cluster()
        return cluster is not None and cluster.is_test_restore

    def manager_nodes(self) -> Collection[api.Node]:
        return self.find(api.Node, by_role, api.NODE_ROLE_MANAGER)

    def ingress_network(self) -> api.Network | None:
        return next(iter(self.find(api.Network, by_ingress, key=True)), None)

    def port_holders(self, mode: int, protocol: int, port: int) -> list[str]:
        """Return the ids of the services that publish the port in this publish mode."""
        return [row.id for row in self.find(api.Service, by_port, (mode, protocol, port))]

    def images_kept_by(self, node_id: str) -> list[str]:
        """Return the ids of the images that the node is assigned to store."""
        return [row.id for row in self.find(api.Image, by_keeper, node_id)]

    def find_current(
        self, index: Index[api.ServiceRevision], key: Hashable
    ) -> Iterator[tuple[api.Service, api.ServiceRevision]]:
        """Yield each service with its current revision, if that revision has this key."""
        for row in self.find(api.ServiceRevision, index, key):
            service = self.service(row.service_id)
            if service is not None and service.revision == row.revision:
                yield service, row

    def services_awaiting(self, name: str) -> Iterator[api.Service]:
        """Yield the services that depend on the completion of the named service."""
        return (service for service, _ in self.find_current(by_awaited_service, name))

    def services_of_stack(self, stack: str) -> list[api.Service]:
        """Return the services that carry the stack's label."""
        revisions = self.find(api.ServiceRevision, by_stack_label, stack) if stack else ()
        labelled = {(row.service_id, row.revision) for row in revisions}
        services = map(self.service, dict.fromkeys(row.service_id for row in revisions))
        return [row for row in services if row is not None and (row.id, row.revision) in labelled]

    def releases_of(self, stack: str) -> list[api.Release]:
        """Return the stack's stored releases, oldest first."""
        return sorted(self.find(api.Release, by_stack, stack), key=lambda row: row.number)

    def releases_with(self, service_id: str, revision: int) -> Collection[api.Release]:
        """Return the releases that contain this revision of a service."""
        return self.find(api.Release, by_revision, (service_id, revision))

    def registry_auth(self, service_id: str, spec: api.ServiceSpec) -> str:
        """Return the stored login for pulling the image of a service's spec, or ""."""
        row = self.get(api.RegistryLogin, login_for(service_id, spec).id)
        return row.registry_auth if row is not None else ""

    def is_needed_by_release(self, table: api.Table.ValueType, key: str) -> bool:
        """Return True if a stack's rollback could need the object, such as an image."""
        users = self.find(api.ServiceRevision, by_used_object, (table, key))
        return any(self.releases_with(row.service_id, row.revision) for row in users)

    def in_use_message(self, row: StoreObject) -> str | None:
        """Return an error message if any service uses the object, otherwise None."""
        kind = KIND_BY_TYPE[type(row)]
        if not kind.ids_in_spec or not (users := self.services_using(kind.table, row.id)):
            return None
        name = kind.names(row)[0] if kind.names and not isinstance(row, api.Image) else row.id
        return kind.in_use_message(name, users)

    def name_conflict(self, row: StoreObject) -> str | None:
        """Return an error message if the object's name is already taken, otherwise None."""
        kind = KIND_BY_TYPE[type(row)]
        if kind.names:
            for name in kind.names(row):
                for holder in self.find(kind.row_type, kind.names, name):
                    if holder.id != row.id:
                        return kind.name_taken_message(name)
        return None
