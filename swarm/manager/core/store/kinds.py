"""The registry of stored object types.

Each entry in `KINDS` defines a type's table, indexes and unique names, and how services refer to
it. Registered types automatically support reads, snapshots and watches. See
docs/contributing/add-a-stored-object.md.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from operator import attrgetter
from typing import Any, Generic, TypeVar

from swarm import api
from swarm.model.calls.rejections import IMAGE_CONFLICT
from swarm.model.docker.certificate_configs import LABEL, RETRY_LABEL, is_certificate_config
from swarm.model.images.file_trees import FIRST_NAME_LABEL
from swarm.model.images.reference import image_key
from swarm.model.limits import REPORTED_IMAGES_MAX
from swarm.model.networks.domains import wildcard_of
from swarm.model.networks.names import list_public_names
from swarm.model.networks.networks import overlay_networks_of, parse_subnet
from swarm.model.networks.proxy import list_hosts, list_labelled_hosts
from swarm.model.networks.routers import list_routers
from swarm.model.services.tasks import slot_key_of
from swarm.model.services.updates import awaited_to_complete, reserved_ports
from swarm.model.snapshots import holds_release
from swarm.model.stacks.project_files import list_files_images
from swarm.model.stacks.stacks import stack_of
from swarm.model.volumes import find_shared_places, is_local_volume

StoreObject = (
    api.Cluster
    | api.Node
    | api.Service
    | api.ServiceRevision
    | api.Task
    | api.Member
    | api.Secret
    | api.Config
    | api.Image
    | api.Network
    | api.Volume
    | api.Dataset
    | api.Release
    | api.RegistryLogin
    | api.Channel
    | api.BackupTarget
    | api.Transfer
    | api.User
)
Row = TypeVar("Row", bound=StoreObject)
RowKey = tuple[api.Table.ValueType, str]
# An index is a function that returns a row's lookup keys for `View.find`.
Index = Callable[[Row], Iterable[Hashable]]


@dataclass(frozen=True)
class Kind(Generic[Row]):
    """Describes how the store handles one type of object."""

    row_type: type[Row]
    table: api.Table.ValueType
    indexes: Sequence[Index[Row]] = ()
    # Returns a row's names. The store indexes them and keeps them unique within the table.
    names: Callable[[Row], Sequence[str]] | None = None
    # Returns the ids of the objects that a service spec uses. They can't be deleted while in use.
    ids_in_spec: Callable[[api.ServiceSpec], Iterable[str]] | None = None
    # The dotted path of a field that is hidden from API users.
    hidden_field: str = ""
    name_taken: str = "{noun} {name} already exists. Choose another name, or remove that {noun}."
    in_use: str = (
        "{noun} '{name}' is in use by the following {services}. Remove it from the service with "
        "`swarmctl service update --{noun}-rm {name}`."
    )

    @cached_property
    def field(self) -> str:
        """The name of the field that holds this type in the `api.Object` wrapper message."""
        return api.Table.Name(self.table).removeprefix("TABLE_").lower()

    @cached_property
    def all_indexes(self) -> Sequence[Index[Row]]:
        return (*self.indexes, self.names) if self.names else self.indexes

    def name_taken_message(self, name: str) -> str:
        return self.name_taken.format(noun=noun_of(self.table), name=name)

    def in_use_message(self, name: str, users: Sequence[str]) -> str:
        services = f"{'service' if len(users) == 1 else 'services'}: {', '.join(users)}"
        return self.in_use.format(noun=noun_of(self.table), name=name, services=services)


def by_hostname(node: api.Node) -> tuple[str]:
    return (node.description.hostname,)


def by_readiness(node: api.Node) -> tuple[bool]:
    return (node.status.state == api.NODE_STATE_READY,)


def by_number(node: api.Node) -> list[int]:
    return [node.number] if node.number else []


def by_outside_volume(node: api.Node) -> Sequence[str]:
    return node.description.outside_volumes


def by_reported_dataset(node: api.Node) -> list[str]:
    """Index a node under the datasets of which it has an old generation, a copy or snapshots."""
    data = node.description.data
    return [
        *(row.id for row in data.generations),
        *(one.label.dataset_id for one in data.copies),
        *(one.dataset_id for one in data.snapshots),
    ]


def by_reported_incarnation(node: api.Node) -> list[tuple[int, bool]]:
    """Index a node by its last report's incarnation, and by whether no report can come soon."""
    is_silent = node.status.state == api.NODE_STATE_DOWN or node.HasField("quarantine")
    return [(node.reported_incarnation, is_silent)] if node.HasField("reported_incarnation") else []


def has_unreported_images(node: api.Node) -> bool:
    """Return True if the node's list of images is full, so that it may lack older ones."""
    return len(node.description.images.digests) >= REPORTED_IMAGES_MAX


def by_unreported_images(node: api.Node) -> list[bool]:
    return [True] if has_unreported_images(node) else []


def by_held_image(node: api.Node) -> Sequence[str]:
    return node.description.images.digests


def by_logged_service(node: api.Node) -> Sequence[str]:
    return node.description.logged_service_ids


def by_platform(node: api.Node) -> tuple[tuple[str, str]]:
    return ((node.description.platform.os, node.description.platform.architecture),)


def by_wireguard_key(node: api.Node) -> tuple[bytes]:
    return (node.description.data_path.wireguard_key,)


def by_port_fault(node: api.Node) -> list[str]:
    return [fault.service_id for fault in node.description.port_faults]


def by_route(node: api.Node) -> Sequence[str]:
    return node.description.routes


def by_address_block(node: api.Node) -> list[str]:
    """Index a node under the /24 subnets that contain its IPv4 addresses."""
    addresses = (node.status.address, node.description.data_path.address)
    return [f"{ip.rpartition('.')[0]}.0/24" for ip in addresses if parse_subnet(f"{ip}/32")]


def by_role(node: api.Node) -> tuple[int]:
    return (node.role,)


def by_stack_label(row: api.ServiceRevision | api.Secret | api.Config | api.Network) -> tuple[str]:
    return (stack_of(row.spec.annotations.labels),)


def by_certificate(config: api.Config) -> list[bool]:
    return [True] if is_certificate_config(config.spec) else []


def by_retriable_domain(config: api.Config) -> list[str]:
    """Index the domains whose certificates wait after a failure. The key "" finds them all."""
    labels = config.spec.annotations.labels
    return (
        [labels[LABEL], ""] if labels.get(LABEL) and labels.get(RETRY_LABEL) == "possible" else []
    )


def by_ingress(network: api.Network) -> tuple[bool]:
    return (network.spec.ingress,)


def by_port(service: api.Service) -> list[tuple[int, int, int]]:
    ports = (port for port in reserved_ports(service) if port.published_port)
    return list(dict.fromkeys((p.publish_mode, p.protocol, p.published_port) for p in ports))


def by_domain(service: api.Service) -> list[str]:
    """Index a service under the names of its domains. The key "" finds all that have one."""
    return [*service.domain_names, ""] if service.domain_names else []


def by_covering_wildcard(service: api.Service) -> list[str]:
    """Index a service under the wildcards that cover the names of its domains."""
    return sorted(set(map(wildcard_of, service.domain_names)))


def by_image_keeper(service: api.Service) -> Sequence[str]:
    return service.image_keeper_ids


def by_dangling(image: api.Image) -> tuple[bool]:
    return (not image.names,)


def by_keeper(image: api.Image) -> Sequence[str]:
    return image.keeper_node_ids


def by_files_blob(image: api.Image) -> list[str]:
    """Return the digests of an image that holds sent files. Other images have no keys."""
    return [blob.digest for blob in image.blobs] if FIRST_NAME_LABEL in image.labels else []


def by_used_object(revision: api.ServiceRevision) -> list[RowKey]:
    return objects_used_by(revision.spec)


def by_image(revision: api.ServiceRevision) -> list[str]:
    container = revision.spec.task.container
    return [*dict.fromkeys(map(image_key, (container.image, *list_files_images(container))))]


def by_awaited_service(revision: api.ServiceRevision) -> list[str]:
    return sorted(awaited_to_complete([revision.spec]))


def by_mounted_volume(revision: api.ServiceRevision) -> list[str]:
    return [mount.source for mount in revision.spec.task.container.mounts if is_local_volume(mount)]


def by_shared_place(revision: api.ServiceRevision) -> list[str]:
    return list(find_shared_places(revision.spec))


def by_public_name(revision: api.ServiceRevision) -> list[tuple[str, str]]:
    """Index a revision under (network id, name) for each name that other stacks get."""
    return [
        (network.network_id, name)
        for network in overlay_networks_of(revision.spec.task)
        for name in list_public_names(revision.spec, network)
    ]


def by_host(revision: api.ServiceRevision) -> list[str]:
    """Index a revision under its domains, and under the hosts in its labels for the proxy."""
    return list_hosts(revision.spec)


def by_labelled_host(revision: api.ServiceRevision) -> list[str]:
    """Index a revision under the hosts in its labels for the proxy, and under their wildcards."""
    hosts = list_labelled_hosts(revision.spec)
    return sorted({*hosts, *map(wildcard_of, hosts)})


def by_unnamed_host(revision: api.ServiceRevision) -> list[bool]:
    """Index the revisions with a router for a pattern of hosts, or for all hosts."""
    return [True] if any(one.takes_unnamed_hosts for one in list_routers(revision.spec)) else []


def by_stack(release: api.Release) -> tuple[str]:
    return (release.stack,)


def by_login_owner(login: api.RegistryLogin) -> tuple[tuple[str, str]]:
    return ((login.stack, login.service_id),)


def by_revision(release: api.Release) -> list[tuple[str, int]]:
    return [(entry.service_id, entry.revision) for entry in release.services]


def by_volume_name(dataset: api.Dataset) -> list[Hashable]:
    """Index a dataset under its volumes' names, alone and with its node's id."""
    names = [volume.name for volume in dataset.volumes]
    return [*names, *((name, dataset.node_id) for name in names)]


def by_node(dataset: api.Dataset) -> tuple[str]:
    return (dataset.node_id,)


def by_standby(dataset: api.Dataset) -> list[str]:
    return [dataset.standby_node_id] if dataset.standby_node_id else []


def by_owner_name(row: api.Dataset | api.Transfer) -> tuple[str]:
    return (row.owner.name,)


def by_held_stack(dataset: api.Dataset) -> list[str]:
    """Index a dataset under its stack, while the newest release waits for its snapshot."""
    return [dataset.owner.name] if holds_release(dataset) else []


def by_user(dataset: api.Dataset) -> list[Hashable]:
    """Index a dataset under each `VolumeUser.service`, alone and in a SlotKey."""
    users = (user for volume in dataset.volumes for user in volume.users)
    keys = dict.fromkeys(slot_key_of(user.service, user.slot, dataset.node_id) for user in users)
    return [*keys, *dict.fromkeys(key.service_id for key in keys)]


def by_dataset(transfer: api.Transfer) -> tuple[str]:
    return (transfer.dataset_id,)


def by_phase(transfer: api.Transfer) -> tuple[int]:
    return (transfer.phase,)


def by_involved_node(transfer: api.Transfer) -> list[str]:
    """Index a transfer under the nodes that may have steps for it, until it is done."""
    if transfer.phase == api.TRANSFER_PHASE_DONE:
        return []
    helpers = (transfer.manager_node_id, transfer.target_node_id)
    return list(dict.fromkeys(filter(None, (transfer.node_id, transfer.to_node_id, *helpers))))


def by_repository(transfer: api.Transfer) -> list[tuple[str, str]]:
    return [(transfer.target_id, transfer.repository)] if transfer.target_id else []


def by_token(user: api.User) -> list[str]:
    return [token.id for token in user.tokens]


def by_granted_stack(user: api.User) -> list[str]:
    return list(dict.fromkeys(user.spec.stacks))


def by_granted_domain(user: api.User) -> list[str]:
    return list(dict.fromkeys(user.spec.domains))


KINDS: Sequence[Kind[Any]] = (
    Kind(api.Cluster, api.TABLE_CLUSTER, hidden_field="secrets"),
    Kind(
        api.Node,
        api.TABLE_NODE,
        indexes=[
            by_hostname,
            by_readiness,
            by_number,
            by_role,
            by_outside_volume,
            by_reported_dataset,
            by_reported_incarnation,
            by_held_image,
            by_unreported_images,
            by_logged_service,
            by_platform,
            by_wireguard_key,
            by_port_fault,
            by_route,
            by_address_block,
        ],
    ),
    Kind(
        api.Service,
        api.TABLE_SERVICE,
        indexes=[by_port, by_domain, by_covering_wildcard, by_image_keeper],
        names=lambda service: [service.name],
        name_taken="service {name} already exists. Choose another name, or update that service.",
    ),
    Kind(
        api.ServiceRevision,
        api.TABLE_SERVICE_REVISION,
        indexes=[
            by_used_object,
            by_image,
            by_awaited_service,
            by_mounted_volume,
            by_shared_place,
            by_public_name,
            by_host,
            by_labelled_host,
            by_unnamed_host,
            by_stack_label,
        ],
    ),
    Kind(api.Task, api.TABLE_TASK),  # tasks have specialized indexes in task_index.py
    Kind(api.Member, api.TABLE_MEMBER),
    Kind(
        api.Secret,
        api.TABLE_SECRET,
        indexes=[by_stack_label],
        names=lambda secret: [secret.spec.annotations.name],
        ids_in_spec=lambda spec: [secret.secret_id for secret in spec.task.container.secrets],
        hidden_field="spec.data",
    ),
    Kind(
        api.Config,
        api.TABLE_CONFIG,
        indexes=[by_stack_label, by_certificate, by_retriable_domain],
        names=lambda config: [config.spec.annotations.name],
        ids_in_spec=lambda spec: [config.config_id for config in spec.task.container.configs],
    ),
    Kind(
        api.Image,
        api.TABLE_IMAGE,
        indexes=[by_keeper, by_dangling, by_files_blob],
        names=lambda image: image.names,
        ids_in_spec=lambda spec: _list_image_ids(spec.task.container),
        name_taken="Another image was given the name {name} meanwhile. Run the command again.",
        in_use=f"{IMAGE_CONFLICT} remove image '{{name}}' (cannot be forced) - it is used by the "
        "following {services}",
    ),
    Kind(
        api.Network,
        api.TABLE_NETWORK,
        indexes=[by_ingress, by_stack_label],
        names=lambda network: [network.spec.annotations.name],
        ids_in_spec=lambda spec: [network.network_id for network in spec.task.networks],
        name_taken="network with name {name} already exists. Choose another name, or remove it.",
    ),
    Kind(api.Volume, api.TABLE_VOLUME, names=lambda volume: [volume.name]),
    Kind(
        api.Dataset,
        api.TABLE_DATASET,
        indexes=[by_volume_name, by_node, by_standby, by_owner_name, by_held_stack, by_user],
    ),
    Kind(
        api.Release,
        api.TABLE_RELEASE,
        indexes=[by_stack, by_revision],
    ),
    Kind(
        api.RegistryLogin,
        api.TABLE_REGISTRY_LOGIN,
        indexes=[by_login_owner],
        hidden_field="registry_auth",
    ),
    Kind(api.Channel, api.TABLE_CHANNEL, names=lambda channel: [channel.name], hidden_field="url"),
    Kind(
        api.BackupTarget,
        api.TABLE_BACKUP_TARGET,
        names=lambda target: [target.name],
        hidden_field="secrets",
    ),
    Kind(
        api.Transfer,
        api.TABLE_TRANSFER,
        indexes=[by_dataset, by_owner_name, by_phase, by_involved_node, by_repository],
    ),
    Kind(
        api.User,
        api.TABLE_USER,
        indexes=[by_token, by_granted_stack, by_granted_domain],
        names=lambda user: [user.spec.annotations.name],
    ),
)
TABLES = tuple(kind.table for kind in KINDS)
KIND_BY_TABLE: Mapping[int, Kind[Any]] = {kind.table: kind for kind in KINDS}
KIND_BY_TYPE: Mapping[type, Kind[Any]] = {kind.row_type: kind for kind in KINDS}


def table_of(row: StoreObject) -> api.Table.ValueType:
    return KIND_BY_TYPE[type(row)].table


def noun_of(table: int) -> str:
    """Return the word that error messages use for an object of this table."""
    kind = KIND_BY_TABLE.get(table)
    return kind.field.replace("_", " ") if kind else f"object of table {table}"


def objects_used_by(spec: api.ServiceSpec) -> list[RowKey]:
    """Return the table and id of each object that the spec refers to, possibly with duplicates."""
    return [(k.table, key) for k in KINDS if k.ids_in_spec for key in k.ids_in_spec(spec)]


def _list_image_ids(container: api.ContainerSpec) -> list[str]:
    return [*filter(None, [image_id_of(container)]), *map(image_key, list_files_images(container))]


def image_id_of(container: api.ContainerSpec) -> str:
    """Return the digest that the container's image is pinned to, or "" if it isn't pinned."""
    return container.image.partition("@")[2]


def redacted(row: Row) -> Row:
    """Return the object with its secret field removed, so that it is safe to show to API users."""
    kind = KIND_BY_TYPE[type(row)]
    if not kind.hidden_field or not attrgetter(kind.hidden_field)(row):
        return row
    public = kind.row_type()
    public.CopyFrom(row)
    parent, _, field = kind.hidden_field.rpartition(".")
    (attrgetter(parent)(public) if parent else public).ClearField(field)
    return public
