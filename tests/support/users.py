"""Users and callers for tests."""

from swarm import api
from tests.support.loopback.cluster import Cluster

# The caller on a manager's unix socket.
ROOT = api.Caller(kind=api.CALLER_KIND_SOCKET, who="root")


def create_user(
    cluster: Cluster, name: str, *stacks: str, role: api.UserRole.ValueType = api.USER_ROLE_DEPLOYER
) -> str:
    """Create a user in a running cluster, and return its token."""
    spec = api.UserSpec(annotations=api.Annotations(name=name), role=role, stacks=stacks)
    with cluster.connect() as client:
        return client.users.create(spec)
