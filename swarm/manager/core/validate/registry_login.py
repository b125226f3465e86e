"""The registry credentials that are used to pull a service's image.

They are stored on the service and not in its spec, so changing them doesn't replace tasks.
"""

from swarm import api
from swarm.manager.core.validate.errors import InvalidRequest

_BYTES_MAX = 64 << 10


def attach_login(transaction: api.Transaction, registry_auth: str) -> None:
    """Set the registry credentials on the service that the transaction writes.

    An empty string keeps the current credentials. Raise InvalidRequest if they are too large.
    """
    if not registry_auth:
        return
    if len(registry_auth) > _BYTES_MAX:
        raise InvalidRequest(f"the registry login is larger than {_BYTES_MAX >> 10} KiB")
    for change in transaction.changes:
        operation = change.WhichOneof("operation")
        row = change.create if operation == "create" else change.replace
        if operation != "delete" and row.HasField("service"):
            row.service.registry_auth = registry_auth


def without_login(service: api.Service) -> api.Service:
    """As users see it."""
    if not service.registry_auth:
        return service
    public = api.Service()
    public.CopyFrom(service)
    public.ClearField("registry_auth")
    return public
