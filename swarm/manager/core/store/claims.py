"""Counts how much each stack claims of the things that all stacks share (docs/design/security.md).

A service claims the most that it can come to use without another request. So autoscaling,
schedules and automatic rollbacks need no check of their own.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from enum import StrEnum
from typing import NamedTuple

from swarm import api
from swarm.manager.core.store.dirty_services import tasks_of
from swarm.manager.core.store.kinds import StoreObject, by_port
from swarm.manager.core.store.prefixes import SortedIds
from swarm.manager.core.store.task_counts import add_count
from swarm.model.limits import CHOSEN_PORTS, ROW_OVERHEAD_BYTES, SPEC_UNIT_BYTES
from swarm.model.networks.networks import overlay_networks_of, parse_subnet
from swarm.model.services.modes import is_job, is_per_node
from swarm.model.services.schedules import is_run_active
from swarm.model.services.updates import in_progress, reserved_ports
from swarm.model.stacks.stacks import stack_of_annotations, stack_of_name

SpecLookup = Callable[[str, int], api.ServiceSpec | None]


class Resource(StrEnum):
    """Each value follows an amount in error messages."""

    REPLICAS = "replicas"
    CPU = "reserved CPUs"
    MEMORY = "of reserved memory"
    ADDRESSES = "addresses"
    PORTS = "automatically chosen ports"
    CERTIFICATES = "certificates"
    NETWORKS = "networks"
    SUBNETS = "addresses of the pool for subnets"
    VOLUMES = "created volumes"
    TRANSFERS = "recent transfers of this kind"
    SPECS = "of settings of services and networks"
    STORE = "of the managers' store"


class Pool(NamedTuple):
    resource: Resource
    # Each network has its own pool of addresses, and each kind of transfer has its own limit.
    scope: str = ""
    # If True, the amount is claimed once for each node.
    per_node: bool = False


class Claim(NamedTuple):
    # A stack, or the result of `holder_of_images`.
    holder: str
    amounts: dict[Pool, int]


NO_CLAIM = Claim("", {})


def holder_of_images(user_id: str) -> str:
    """Return the holder of the images that a user has added, because many belong to no stack."""
    return f" {user_id}"  # No stack's name begins with a space.


def size_of(row: StoreObject | None) -> int:
    return row.ByteSize() + ROW_OVERHEAD_BYTES if row is not None else 0


def claim_of_row(row: StoreObject | None) -> Claim:
    """Return the claim of any row except a service, whose claim depends on its revisions."""
    amounts: dict[Pool, int] = {}
    match row:
        case api.ServiceRevision() | api.Secret() | api.Config():
            holder = stack_of_annotations(row.spec.annotations)
        case api.Network():
            holder = stack_of_annotations(row.spec.annotations)
            amounts = {Pool(Resource.NETWORKS): 1, Pool(Resource.SPECS): _round_size(row.spec)}
            if not (row.spec.subnet or row.spec.ingress) and (subnet := parse_subnet(row.subnet)):
                amounts[Pool(Resource.SUBNETS)] = subnet.num_addresses
        case api.Volume():
            holder, amounts = stack_of_name(row.name), {Pool(Resource.VOLUMES): 1}
        case api.Transfer():
            holder = row.owner.name if row.owner.is_stack else stack_of_name(row.owner.name)
            return Claim(holder, {Pool(Resource.TRANSFERS, str(row.kind)): 1})
        case api.Release() | api.RegistryLogin():
            holder = row.stack
        case api.Image():
            holder = holder_of_images(row.user_id)
        case _:
            return NO_CLAIM
    return Claim(holder, amounts | {Pool(Resource.STORE): size_of(row)})


def claim_of_service(service: api.Service, spec_of: SpecLookup, running: Iterable[int]) -> Claim:
    """Return a service's claim. `running` has the revisions of the tasks that are meant to run."""
    current = spec_of(service.id, service.revision) or api.ServiceSpec()
    amounts = Counter[Pool]()
    for revision in _list_possible_revisions(service):
        spec = spec_of(service.id, revision) or current
        size = _round_size(spec)
        amounts |= Counter({Pool(Resource.SPECS): size, Pool(Resource.STORE): size})
        amounts |= Counter({Pool(Resource.CERTIFICATES): len(spec.domains)})
        amounts |= _measure_tasks(service, spec, spec.task)
    # An update can stall forever, and the old tasks then keep their reservations and addresses.
    for revision in (service.stable_revision, *running):
        if (old := spec_of(service.id, revision)) is not None:
            amounts |= _measure_tasks(service, current, old.task)
    amounts[Pool(Resource.PORTS)] = sum(number in CHOSEN_PORTS for _, _, number in by_port(service))
    return Claim(stack_of_annotations(current.annotations), +amounts)


def _list_possible_revisions(service: api.Service) -> list[int]:
    """Return the current revision, and any other that still runs or can return by itself."""
    if is_run_active(service):
        return [service.revision, service.task_revision]
    if service.stable_revision or service.held or in_progress(service):
        return [service.revision, service.previous_revision]
    return [service.revision]


def _measure_tasks(
    service: api.Service, spec: api.ServiceSpec, task: api.TaskSpec
) -> Counter[Pool]:
    """Return the claim of as many such tasks as `spec` can have."""
    # An admin's global service counts once, because a proxy may run on three of 1,000 nodes.
    per_node = is_per_node(spec) and spec.confined
    tasks = 1 if is_per_node(spec) else tasks_of(spec)
    running = min(tasks, spec.replicated_job.max_concurrent or tasks)
    # An admin's job may have ended long ago, and must not use up the deployers' shares.
    is_counted = spec.confined or not is_job(spec)
    reserved = task.resources.reservations if is_counted else api.Resources()
    amounts = Counter[Pool]()
    amounts[Pool(Resource.REPLICAS, "", per_node)] = tasks
    amounts[Pool(Resource.CPU, "", per_node)] = running * reserved.nano_cpus
    amounts[Pool(Resource.MEMORY, "", per_node)] = running * reserved.memory_bytes
    for joined in (*overlay_networks_of(task), *service.addresses):
        amounts[Pool(Resource.ADDRESSES, joined.network_id, per_node)] = running
    amounts.update(Pool(Resource.ADDRESSES, each.network_id) for each in service.addresses)
    return amounts


def _round_size(spec: api.ServiceSpec | api.NetworkSpec) -> int:
    return (spec.ByteSize() // SPEC_UNIT_BYTES + 1) * SPEC_UNIT_BYTES


class Claims:
    """The sums of the committed rows' claims."""

    def __init__(self) -> None:
        self.total: dict[Pool, int] = {}
        self.amounts_by_holder: dict[str, dict[Pool, int]] = {}
        # These are the sums over all nodes.
        self.nodes = self.nano_cpus = self.memory_bytes = 0
        self._holders = SortedIds()
        # Each service's claim is kept with the inputs from which it was computed.
        self._claim_by_service: dict[str, tuple[object, Claim]] = {}

    def move_row(self, old: StoreObject | None, new: StoreObject | None) -> None:
        for row, sign in ((old, -1), (new, +1)):
            if isinstance(row, api.Node):
                self.nodes += sign
                self.nano_cpus += sign * row.description.resources.nano_cpus
                self.memory_bytes += sign * row.description.resources.memory_bytes
            elif row is not None:
                self._add_claim(claim_of_row(row), sign)

    def recount_service(
        self, key: str, service: api.Service | None, spec_of: SpecLookup, running: list[int]
    ) -> None:
        """Update a service's claim. This is cheap if only its tasks or its status have changed."""
        counted, old = self._claim_by_service.get(key, (None, NO_CLAIM))
        if service is None:
            self._claim_by_service.pop(key, None)
        else:
            numbers = _list_possible_revisions(service)
            specs = [spec_of(key, each) for each in (*numbers, service.stable_revision, *running)]
            inputs = numbers, specs, reserved_ports(service), service.addresses
            if inputs == counted:
                # The next comparison is faster with the same objects, and the old row is freed.
                self._claim_by_service[key] = inputs, old
                return
            new = claim_of_service(service, spec_of, running)
            self._claim_by_service[key] = inputs, new
            self._add_claim(new, +1)
        self._add_claim(old, -1)

    def count(self, amounts: dict[Pool, int], pool: Pool) -> int:
        """Return a pool's entry in `amounts`, including the part that is claimed for each node."""
        return amounts.get(pool, 0) + self.nodes * amounts.get(pool._replace(per_node=True), 0)

    def count_held(self, holders: Iterable[str], pool: Pool) -> int:
        return sum(self.count(self.amounts_by_holder.get(one, {}), pool) for one in holders)

    def find_holders(self, user: api.User) -> set[str]:
        """Return all holders whose claims count as this user's."""
        holders = {holder_of_images(user.id), *user.spec.stacks}
        for pattern in (own for own in user.spec.stacks if own.endswith("*")):
            holders.update(self._holders.with_prefix(pattern[:-1], self.amounts_by_holder))
        return holders

    def name_largest(self, resource: Resource, scope: str = "") -> str:
        """Return a text such as "stack shop". This reads all stacks, so use it only for errors."""
        pool, holders = Pool(resource, scope), ["", *sorted(self.amounts_by_holder)]
        largest = max(holders, key=lambda holder: self.count_held([holder], pool))
        if largest.startswith(holder_of_images("")):
            return "images"
        return f"stack {largest}" if largest else "objects without a stack"

    def _add_claim(self, claim: Claim, sign: int) -> None:
        if not claim.amounts:
            return
        if claim.holder not in self.amounts_by_holder:
            self._holders.record_change(claim.holder, True)
        held = self.amounts_by_holder.setdefault(claim.holder, {})
        for pool, amount in claim.amounts.items():
            add_count(held, pool, sign * amount)
            add_count(self.total, pool, sign * amount)
        if not held:
            del self.amounts_by_holder[claim.holder]
            self._holders.record_change(claim.holder, False)
