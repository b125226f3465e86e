"""The fair share: a deployer may claim half of what everybody else leaves.

Source: Choudhury and Hahne, "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches".
See docs/design/security.md.
"""

from collections import Counter

from swarm import api
from swarm.manager.core.controlapi.ownership import row_changes, stack_of_row
from swarm.manager.core.requests.rights.callers import is_admin
from swarm.manager.core.requests.rights.refusals import refuse
from swarm.manager.core.store import Store, revision_id
from swarm.manager.core.store.capacity import capacity_of
from swarm.manager.core.store.claims import Pool, Resource, claim_of_row, claim_of_service
from swarm.manager.core.store.kinds import by_certificate
from swarm.model.stacks.stacks import owns_stack


def check_shares(store: Store, user: api.User, transaction: api.Transaction) -> None:
    """Raise Refused if the transaction would raise one of the user's claims above its share."""
    if is_admin(user):
        return
    claims, growth = store.claims, _measure_growth(store, transaction)
    holders = claims.find_holders(user)
    for pool in dict.fromkeys(Pool(each.resource, each.scope) for each in growth):
        more = claims.count(growth, pool)
        if more <= 0 or not _is_shared(store, user, pool):
            continue
        used, place = claims.count(claims.total, pool), ""
        if pool.resource is Resource.STORE:
            used = max(used, store.size)
        elif network := store.get(api.Network, pool.scope):
            used = max(used, store.addresses.count_taken(network.id))
            place = f" on the network {network.spec.annotations.name}"
        held = claims.count_held(holders, pool)
        share = max(0, capacity_of(store, pool) - (used - held)) // 2
        if held + more > share:
            reason = f"Its share is {_format_amount(pool, share)}, half of what the others leave"
            if used > share:
                reason += f", and most goes to {claims.name_largest(pool.resource, pool.scope)}"
            raise refuse(
                user,
                f"have {_format_amount(pool, held + more)} {pool.resource}{place}",
                f"{reason}. Use less, or ask an admin to deploy this.",
            )


def _is_shared(store: Store, user: api.User, pool: Pool) -> bool:
    if pool.resource is Resource.ADDRESSES:
        network = store.get(api.Network, pool.scope)
        return network is not None and not owns_stack(user, stack_of_row(store, network))
    if pool.resource is Resource.CERTIFICATES:
        # A proxy that orders its own certificates has no limit.
        return bool(store.find(api.Config, by_certificate, True))
    return True


def _measure_growth(store: Store, transaction: api.Transaction) -> Counter[Pool]:
    """Return by how much the transaction changes each claim.

    Every deployment adds history. That is no growth, so that a stack above its share can deploy.
    """
    changes = list(row_changes(store, transaction))
    created = {new.id: new.spec for _, new in changes if isinstance(new, api.ServiceRevision)}

    def spec_of(service_id: str, revision: int) -> api.ServiceSpec | None:
        return created.get(revision_id(service_id, revision)) or store.spec(service_id, revision)

    growth = Counter[Pool]()
    for old, new in changes:
        for row, record in ((old, growth.subtract), (new, growth.update)):
            if isinstance(row, api.Service):
                record(claim_of_service(row, spec_of, store.running_revisions(row.id)).amounts)
            elif not isinstance(row, api.ServiceRevision | api.Release):
                record(claim_of_row(row).amounts)
    return growth


def _format_amount(pool: Pool, amount: int) -> str:
    if pool.resource in (Resource.MEMORY, Resource.SPECS, Resource.STORE):
        return f"{amount / (1 << 20):.6g} MiB"
    return f"{amount / 1e9:g}" if pool.resource is Resource.CPU else str(amount)
