"""Check that our default values equal Docker Swarm's."""

from swarm import api
from swarm.manager.core.allocator import ports
from swarm.manager.core.controlapi.cluster.cluster import spec_with_defaults
from swarm.manager.core.controlapi.secrets import secrets_configs
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.nodes import node_rules
from swarm.manager.core.orchestrator.updates import update_status
from swarm.manager.core.scheduler import nodes
from swarm.model.services import defaults
from swarm.model.services.defaults import RESTART_DELAY_NS, STOP_GRACE_PERIOD_NS
from swarm.security import certificates

SECOND = 1_000_000_000


def test_states_of_tasks_have_swarmkits_numbers():
    assert {name.removeprefix("TASK_STATE_"): number for name, number in api.TaskState.items()} == {
        "NEW": 0,
        "PENDING": 64,
        "ASSIGNED": 192,
        "ACCEPTED": 256,
        "PREPARING": 320,
        "READY": 384,
        "STARTING": 448,
        "RUNNING": 512,
        "COMPLETE": 576,
        "SHUTDOWN": 640,
        "FAILED": 704,
        "REJECTED": 768,
        "REMOVE": 800,
        "ORPHANED": 832,
    }


def test_settings_of_a_new_cluster():
    spec = spec_with_defaults(api.ClusterSpec())
    assert spec.annotations.name == "default"
    assert spec.task_history_limit == 5
    assert spec.certificate_expiry_ns == 2160 * 3600 * SECOND
    assert spec.snapshot_interval == 10_000


def test_certificates():
    assert certificates.ROOT_LIFETIME.days == 20 * 365
    assert certificates.MINIMUM_LIFETIME.total_seconds() == 3600
    assert certificates.BACKDATE.total_seconds() == 3600


def test_services():
    assert RESTART_DELAY_NS == 5 * SECOND
    assert STOP_GRACE_PERIOD_NS == 10 * SECOND
    assert slots.STOP_WAIT_NS == 60 * SECOND
    assert node_rules.ORPHAN_AFTER_NS == 24 * 3600 * SECOND
    config = update_status.config_of(api.Service(), api.ServiceSpec())
    assert (config.parallelism, update_status.monitor_ns(config)) == (1, 5 * SECOND)


def test_node_failure_limit_is_five_in_five_minutes():
    assert (defaults.NODE_FAILURES_MAX, nodes.FAILURE_WINDOW_NS) == (5, 300 * SECOND)


def test_ports_and_names():
    assert (ports.FIRST, ports.LAST) == (30_000, 32_767)
    assert secrets_configs.SECRET_NAME_LENGTH_MAX == 64
