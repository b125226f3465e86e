"""A node without a router chooses how it connects its tasks."""

import pytest

from swarm import api
from swarm.worker.drivers.select import driver_class
from swarm.worker.network.node import choose_fallback
from swarm.worker.network.router import RouterError, RouterForbidden


@pytest.mark.parametrize(
    ("runtime", "error", "is_local", "fallback"),
    [
        ("demo", RouterForbidden(), True, api.NETWORK_FALLBACK_SKIP_DEFAULT),
        ("oci", RouterError(), True, api.NETWORK_FALLBACK_NONE),
        ("docker", RouterError(), True, api.NETWORK_FALLBACK_DEFAULT_BRIDGE),
        ("docker", RouterForbidden(), True, api.NETWORK_FALLBACK_ENGINE_NETWORKS),
        ("docker", RouterForbidden(), False, api.NETWORK_FALLBACK_SKIP_DEFAULT),
    ],
)
def test_fallback_depends_on_runtime_and_cause(runtime, error, is_local, fallback):
    capabilities = driver_class(runtime).capabilities
    assert choose_fallback(capabilities, error, is_local=is_local) == fallback
