"""Which tasks get extra health checks, and how a task with a domain waits for its port."""

from types import SimpleNamespace

import pytest

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.services.sites import Page
from swarm.model.stacks.stacks import COMPOSE_LABEL
from swarm.worker.core import effects, events
from swarm.worker.core.tasks.port_watch import PortWatch
from swarm.worker.core.tasks.readiness import PortWait, gets_extra_checks
from swarm.worker.runtime.driver import HealthStatus, Started

DATA = "/var/lib/postgresql/data"
VOLUME = api.Mount(type=api.MOUNT_TYPE_VOLUME, source="data", target=DATA)
FOLDER = api.Mount(type=api.MOUNT_TYPE_BIND, source="/srv/data", target=DATA)
# A volume that the image declares isn't in the spec.
DECLARED = api.TaskVolume(name="db.data", target=DATA, writable=True, generation_id="g1")


def database(*mounts, volumes=(), was_healthy=False, **fields):
    task = api.Task(**{"service_id": "db", "volumes": volumes} | fields)
    task.status.container.was_healthy = was_healthy
    return task, api.ServiceSpec(task={"container": {"mounts": mounts}})


@pytest.mark.parametrize(
    ("mounts", "volumes"), [([VOLUME], []), ([FOLDER], []), ([], [DECLARED])], ids=range(3)
)
def test_only_initialized_data_gets_extra_checks(mounts, volumes):
    def task(**fields):
        return database(*mounts, volumes=volumes, **fields)

    updated, healthy = task(by_update=True), task(was_healthy=True)
    assert gets_extra_checks(*updated, [healthy])
    assert not gets_extra_checks(*task(), [])
    assert not gets_extra_checks(*task(), [healthy])
    assert not gets_extra_checks(*updated, [task(), updated])
    assert not gets_extra_checks(*updated, [task(was_healthy=True, service_id="other")])


def test_first_task_after_a_rollback_gets_extra_checks():
    first, second = (database(VOLUME, volumes=[DECLARED], id=key) for key in "12")
    assert gets_extra_checks(*first, [first], {DECLARED.generation_id})
    assert not gets_extra_checks(*first, [first], {"other"})
    assert not gets_extra_checks(*second, [first, second], {DECLARED.generation_id})


@pytest.mark.parametrize(
    ("mount", "volume"),
    [
        ({"source": "data17"}, {}),
        ({"volume_subpath": "17"}, {}),
        ({"target": "/var/lib/postgresql"}, {}),
        ({}, {"generation_id": "g2"}),
    ],
)
def test_update_to_other_data_gets_no_extra_checks(mount, volume):
    old = database(VOLUME, volumes=[DECLARED], was_healthy=True)
    new = database(
        copy_with(VOLUME, **mount), volumes=[copy_with(DECLARED, **volume)], by_update=True
    )
    assert not gets_extra_checks(*new, [old])


@pytest.mark.parametrize(
    ("mount", "expected"),
    [
        (copy_with(VOLUME, read_only=True), True),
        (copy_with(FOLDER, source="/var/run/docker.sock", target="/run/docker.sock"), True),
        (api.Mount(type=api.MOUNT_TYPE_TMPFS, target="/tmp"), True),
        (api.Mount(type=api.MOUNT_TYPE_TMPFS, target=DATA), False),
    ],
)
def test_extra_checks_depend_on_what_a_mount_may_hold(mount, expected):
    old = database(mount, was_healthy=True)
    assert gets_extra_checks(*database(mount), []) == expected
    assert gets_extra_checks(*database(mount, by_update=True), [old]) == expected


def test_database_in_a_system_folder_gets_no_extra_checks():
    assert not gets_extra_checks(*database(copy_with(FOLDER, source="/dev/shm/pg")), [])


def test_scratch_volumes_and_start_interval_prevent_checks():
    task, spec = database()
    assert gets_extra_checks(task, spec, [])
    assert not gets_extra_checks(task, copy_with(spec, remove_after_ns=0), [])
    spec.task.container.health_check.start_interval_ns = 10**9
    assert not gets_extra_checks(task, spec, [])


def assign(world, task_id, spec=None, **fields) -> api.Task:
    session, world.manager.session = world.manager.session, None
    task = world.assign(task_id, spec)  # Without a session, nothing is sent yet.
    task.MergeFrom(api.Task(**fields))
    world.manager.session = session
    world.send_change([task])
    world.pass_time(1)
    return task


def test_agent_asks_for_extra_checks_only_without_data(world):
    assign(world, "web")
    assign(world, "db", database(FOLDER)[1], by_update=True)
    wanted = [effects.WatchHealth("web", True), effects.WatchHealth("db", False)]
    assert world.of(effects.WatchHealth) == wanted


@pytest.fixture
def node(new_world):
    """Return a node with a router."""
    world = new_world(1)
    world.data_path = api.DataPath(address="192.0.2.1", port=2378, mtu=1500, machine="m1")
    world.manager.nodes = [api.PeerNode(node_id="node1", number=1, data_path=world.data_path)]
    for number, name in enumerate(("shop_default", "shop_back"), 1):
        network = api.Network(id=f"n{number}", spec={"annotations": {"name": name}})
        network.subnet, network.gateway = f"10.0.{number}.0/24", f"10.0.{number}.254"
        world.manager.networks.append(network)
    world.start()
    world.settle()
    return world


def site(*ports: int) -> api.ServiceSpec:
    domains = [api.Domain(name=f"p{port}.example.com", port=port) for port in ports]
    return api.ServiceSpec(annotations={"name": "web"}, domains=domains)


def start_site(node, *ports: int, by_update=True, spec=None, **fields) -> api.Task:
    addresses = [
        api.NetworkAddress(network_id="n1", address="10.0.1.5/24", primary=True),
        api.NetworkAddress(network_id="n2", address="10.0.2.5/24"),
    ]
    return assign(
        node, "t1", spec or site(*ports), addresses=addresses, by_update=by_update, **fields
    )


@pytest.mark.parametrize("status", [200, 302, 401, 404])
def test_successor_runs_once_its_site_answers_below_500(node, status):
    node.listening, node.http_status = [("0.0.0.0", 8080)], 503
    start_site(node, 8080, must_be_ready=True)
    node.pass_time(100)
    assert node.status("t1").state == api.TASK_STATE_STARTING
    assert node.status("t1").err.startswith("port 8080 answers 503 for p8080.example.com/.")
    node.http_status = status
    node.pass_time(2)
    assert (node.status("t1").state, node.status("t1").err) == (api.TASK_STATE_RUNNING, "")


@pytest.mark.parametrize(("status", "words"), [(500, "answers 500"), (0, "gives no HTTP answer")])
def test_successor_whose_site_never_answers_fails(node, status, words):
    node.listening, node.http_status = [("0.0.0.0", 8080)], status
    start_site(node, 8080, must_be_ready=True)
    node.pass_time(125)
    assert node.status("t1").state == api.TASK_STATE_FAILED
    assert words in node.status("t1").err
    assert "set the label swarm.site.check" in node.status("t1").err


@pytest.mark.parametrize("by_update", [False, True])
def test_only_task_of_a_site_runs_whatever_it_answers(node, by_update):
    node.listening, node.http_status = [("0.0.0.0", 8080)], 503
    start_site(node, 8080, by_update=by_update)
    assert node.status("t1").state == api.TASK_STATE_RUNNING


def test_successor_of_an_unhealthy_task_waits_for_its_site(node):
    node.listening, node.http_status = [("0.0.0.0", 8080)], 503
    start_site(node, 8080, starts_first=True)
    node.pass_time(55)
    assert node.status("t1").state == api.TASK_STATE_STARTING
    node.pass_time(10)
    assert node.status("t1").state == api.TASK_STATE_RUNNING


def test_restarted_replica_waits_a_minute_for_its_site(node):
    node.listening, node.http_status = [("0.0.0.0", 8080)], 503
    spec = site(8080)
    spec.replicated.replicas = 2
    start_site(node, spec=spec, by_update=False)
    node.pass_time(55)
    assert node.status("t1").state == api.TASK_STATE_STARTING
    node.pass_time(10)
    assert node.status("t1").state == api.TASK_STATE_RUNNING


@pytest.mark.parametrize(
    ("labels", "protocol", "pages"),
    [
        ({}, api.DOMAIN_PROTOCOL_HTTP, {80: Page("www.example.com", "/")}),
        (
            {"swarm.site.check": "/up"},
            api.DOMAIN_PROTOCOL_HTTP,
            {80: Page("www.example.com", "/up")},
        ),
        ({}, api.DOMAIN_PROTOCOL_GRPC, {}),
    ],
)
def test_spec_chooses_the_page_that_a_successor_must_serve(node, labels, protocol, pages):
    node.listening, spec = [("0.0.0.0", 80)], site()
    spec.domains.add(name="*.example.com", port=80, protocol=protocol)
    spec.annotations.labels.update(labels)
    start_site(node, spec=spec, must_be_ready=True)
    assert [one.page_by_port for one in node.of(effects.CheckPorts)] == [pages]


def test_slow_starter_runs_once_its_port_accepts(node):
    start_site(node, 8080)
    node.pass_time(600)
    assert node.status("t1").state == api.TASK_STATE_STARTING
    assert node.status("t1").err == "nothing listens on the domain's port 8080 yet"
    node.listening = [("0.0.0.0", 9010)]
    node.pass_time(100)
    node.listening.append(("10.0.1.5", 8080))
    node.pass_time(2)
    assert (node.status("t1").state, node.status("t1").err) == (api.TASK_STATE_RUNNING, "")
    assert len(node.states("t1")) < 10


@pytest.mark.parametrize(
    ("listener", "error"),
    [
        (("0.0.0.0", 3000), "task: the domain's port is 8080, but the program listens on 3000"),
        (("127.0.0.1", 8080), "task: the domain's port 8080 is open only on 127.0.0.1, and not"),
        (("::1", 8080), "task: the domain's port 8080 is open only on ::1, and not"),
    ],
)
def test_task_that_listens_elsewhere_fails(node, listener, error):
    node.listening = [listener]
    start_site(node, 8080)
    node.pass_time(125)
    status = node.status("t1")
    assert (status.state, status.cause) == (api.TASK_STATE_FAILED, api.TASK_CAUSE_WRONG_PORT)
    assert status.err.startswith(error)
    assert api.TASK_STATE_RUNNING not in node.states("t1")


@pytest.mark.parametrize("chosen_by_docker", ["", "172.18.0.4"])
def test_task_that_listens_on_its_hostname_runs(node, chosen_by_docker):
    node.hostname_address = chosen_by_docker
    node.listening = [(chosen_by_docker or "10.0.1.5", 8080)]
    start_site(node, 8080)
    node.pass_time(2)
    assert node.status("t1").state == api.TASK_STATE_RUNNING
    assert node.of(effects.Start) == [effects.Start("t1", has_several_networks=True)]


def test_wrong_port_only_delays_a_task_outside_an_update(node):
    node.listening = [("0.0.0.0", 3000)]
    start_site(node, 8080, by_update=False)
    node.pass_time(5)
    assert node.status("t1").err == "the domain's port is 8080, but the program listens on 3000"
    node.pass_time(7)
    assert (node.status("t1").state, node.status("t1").err) == (api.TASK_STATE_RUNNING, "")
    assert node.status("t1").message.startswith("started, although the domain's port is 8080")
    assert node.status("t1").started_without_port


def test_wait_for_the_port_begins_after_the_health_check(node):
    node.health["t1"], node.listening = HealthStatus.STARTING, [("0.0.0.0", 22)]
    start_site(node, 8080)
    node.pass_time(600)
    node.report_health("t1", HealthStatus.HEALTHY)
    node.pass_time(5)
    assert node.status("t1").state == api.TASK_STATE_STARTING


@pytest.mark.parametrize(
    ("by_update", "state"), [(True, api.TASK_STATE_STARTING), (False, api.TASK_STATE_RUNNING)]
)
def test_only_an_update_needs_all_ports(node, by_update, state):
    node.listening = [("0.0.0.0", 8080)]
    start_site(node, 8080, 9000, by_update=by_update)
    assert node.status("t1").state == state


def start_proxy(node, order=api.UPDATE_ORDER_START_FIRST, must_be_ready=True) -> None:
    ports = [{"target_port": 80}, {"target_port": 443}]
    spec = api.ServiceSpec(endpoint={"ports": ports}, update={"order": order})
    start_site(node, spec=spec, must_be_ready=must_be_ready)


@pytest.mark.parametrize(("listening", "seconds"), [([("0.0.0.0", 80)], 1), ([], 62)])
def test_proxy_that_starts_first_waits_for_a_published_port(node, listening, seconds):
    start_proxy(node)
    assert node.status("t1").err == "nothing listens on the target port 80 yet"
    node.listening = listening
    node.pass_time(seconds)
    assert node.status("t1").state == api.TASK_STATE_RUNNING


@pytest.mark.parametrize(
    "fields", [{"order": api.UPDATE_ORDER_STOP_FIRST}, {"must_be_ready": False}]
)
def test_other_tasks_need_no_published_port(node, fields):
    start_proxy(node, **fields)
    assert node.status("t1").state == api.TASK_STATE_RUNNING


def test_proxy_that_listens_elsewhere_still_waits_a_minute(node):
    node.listening = [("0.0.0.0", 9229)]
    start_proxy(node)
    node.pass_time(55)
    assert node.status("t1").state == api.TASK_STATE_STARTING
    node.pass_time(10)
    assert node.status("t1").state == api.TASK_STATE_RUNNING


def test_image_with_a_health_check_needs_no_published_port(node):
    node.health["t1"] = HealthStatus.HEALTHY
    start_proxy(node)
    assert node.status("t1").state == api.TASK_STATE_RUNNING


def test_removing_the_wrong_domain_ends_the_wait(node):
    node.listening = [("0.0.0.0", 8080)]
    task = start_site(node, 8080, 9000)
    node.manager.revisions["svc-t1.2"] = api.ServiceRevision(
        id="svc-t1.2", service_id="svc-t1", revision=2, spec=site(8080)
    )
    task.revision = 2
    node.send_change([task])
    node.pass_time(1)
    assert node.status("t1").state == api.TASK_STATE_RUNNING


@pytest.mark.parametrize("is_running", [False, True])
def test_restarted_agent_checks_only_a_starting_task(node, is_running):
    node.listening = [("0.0.0.0", 8080)] if is_running else []
    start_site(node, 8080)
    node.crash()
    node.done.clear()
    node.listening = [("0.0.0.0", 8080)]
    node.start()
    node.pass_time(2)
    assert node.status("t1").state == api.TASK_STATE_RUNNING
    assert len(node.of(effects.CheckPorts)) == (0 if is_running else 1)


def test_task_on_a_node_without_a_router_does_not_wait(world):
    assign(world, "t1", site(8080))
    assert world.status("t1").state == api.TASK_STATE_RUNNING


def test_site_that_has_answered_gets_no_advice_to_hide_errors(node):
    node.listening, node.http_status = [("0.0.0.0", 8080)], 500
    start_site(node, 8080, must_be_ready=True, site_has_answered=True)
    node.pass_time(125)
    assert node.status("t1").err == "task: port 8080 answers 500 for p8080.example.com/"


def publish(node, *targets: int, protocol=api.PROTOCOL_TCP, **fields) -> None:
    ports = [{"target_port": port, "protocol": protocol} for port in targets]
    start_site(node, spec=api.ServiceSpec(endpoint={"ports": ports}, **fields))


@pytest.mark.parametrize(
    ("listening", "quiet_s", "expected"),
    [
        ([], 55, {"are_all": True}),
        ([("0.0.0.0", 3000)], 25, {"are_all": True, "others": [3000]}),
        ([("127.0.0.1", 80)], 25, {"are_all": True, "local_targets": [80]}),
    ],
)
def test_closed_port_is_reported_until_it_opens(node, listening, quiet_s, expected):
    node.listening = listening
    publish(node, 80)
    node.pass_time(quiet_s)
    assert not node.status("t1").HasField("closed_ports")
    node.pass_time(12)
    assert node.status("t1").closed_ports == api.ClosedPorts(targets=[80], **expected)
    node.crash()
    node.start()
    node.pass_time(12)
    assert node.status("t1").closed_ports.targets == [80]
    node.listening = [("0.0.0.0", 80)]
    node.pass_time(6)
    assert node.status("t1").state == api.TASK_STATE_RUNNING
    assert not node.status("t1").HasField("closed_ports")


def test_port_that_closes_later_is_reported(node):
    node.listening = [("0.0.0.0", 80), ("0.0.0.0", 443)]
    publish(node, 80, 443)
    node.pass_time(600)
    assert len(node.of(effects.CheckPorts)) <= 11
    node.listening.pop()
    node.pass_time(100)
    assert node.status("t1").closed_ports == api.ClosedPorts(targets=[443])


@pytest.mark.parametrize(
    ("targets", "fields"),
    [
        ([53], {"protocol": api.PROTOCOL_UDP}),
        ([80], {"replicated_job": {}}),
        ([80], {"annotations": {"labels": {"swarm.site.check": "off"}}}),
        (range(21000, 21010), {}),
    ],
)
def test_some_published_ports_may_stay_closed(node, targets, fields):
    publish(node, *targets, **fields)
    node.pass_time(200)
    assert not node.of(effects.CheckPorts)


def test_ports_wait_for_an_advisory_health_check(node):
    node.health["t1"] = HealthStatus.STARTING
    publish(node, 80, task={"container": {"health_is_advisory": True}})
    node.pass_time(200)
    assert node.status("t1").state == api.TASK_STATE_RUNNING
    assert not node.of(effects.CheckPorts)


def compose_service(*targets: int, **labels: str) -> api.ServiceSpec:
    ports = [{"target_port": port} for port in targets]
    labels |= {COMPOSE_LABEL: "true"}
    return api.ServiceSpec(annotations={"name": "web", "labels": labels}, endpoint={"ports": ports})


def test_deployment_learns_that_no_port_is_open_yet(node):
    start_site(node, spec=compose_service(80))
    node.pass_time(2)
    assert node.status("t1").awaits_ports
    node.listening = [("0.0.0.0", 80)]
    node.pass_time(1)
    assert not node.status("t1").awaits_ports
    assert node.status("t1").served_ports == [80]


@pytest.mark.parametrize("listening", [[], [("127.0.0.1", 80)], [("0.0.0.0", 3000)]])
def test_awaited_port_becomes_closed_without_a_gap(node, listening):
    node.listening = listening
    start_site(node, spec=compose_service(80))
    node.pass_time(2)
    for _ in range(280):
        assert node.status("t1").awaits_ports != node.status("t1").HasField("closed_ports")
        node.pass_time(0.25)
    assert node.status("t1").closed_ports.are_all


@pytest.mark.parametrize("host", ["127.0.0.1", "::1", "::ffff:127.0.0.1"])
@pytest.mark.parametrize("health", [HealthStatus.NONE, HealthStatus.HEALTHY])
def test_update_that_hides_its_port_fails(node, host, health):
    node.listening, node.health["t1"] = [(host, 8000)], health
    start_site(node, spec=compose_service(), inherited_ports=[8000])
    node.pass_time(25)
    assert node.status("t1").state == api.TASK_STATE_STARTING
    node.pass_time(10)
    assert node.status("t1").cause == api.TASK_CAUSE_WRONG_PORT
    assert f"the port 8000 is open only on {host}, and not on 0.0.0.0" in node.status("t1").err


def test_temporary_server_on_loopback_fails_no_update(node):
    node.listening = [("127.0.0.1", 27017)]
    start_site(node, spec=compose_service(), inherited_ports=[27017])
    node.pass_time(20)
    node.listening = [("0.0.0.0", 27017)]
    node.pass_time(1)
    assert node.status("t1").state == api.TASK_STATE_RUNNING


@pytest.mark.parametrize(
    ("listening", "labels", "by_update", "served"),
    [
        ([("0.0.0.0", 9000), ("127.0.0.1", 8000)], {}, True, [9000]),
        ([("127.0.0.1", 8000)], {"swarm.site.check": "off"}, True, []),
        ([("127.0.0.1", 8000)], {}, False, [8000]),
        ([("127.0.0.1", 9000)], {}, False, []),
    ],
)
def test_other_changes_of_ports_delay_nothing(node, listening, labels, by_update, served):
    node.listening = listening
    start_site(node, spec=compose_service(**labels), by_update=by_update, inherited_ports=[8000])
    assert node.status("t1").state == api.TASK_STATE_RUNNING
    node.pass_time(3)
    assert node.status("t1").served_ports == served


@pytest.mark.parametrize(("health", "wait_s"), [(HealthStatus.NONE, 60), (HealthStatus.HEALTHY, 0)])
def test_update_that_listens_nowhere_runs_in_the_end(node, health, wait_s):
    node.health["t1"] = health
    start_site(node, spec=compose_service(), inherited_ports=[8000])
    assert (node.status("t1").state == api.TASK_STATE_RUNNING) == (not wait_s)
    node.pass_time(wait_s + 5)
    assert node.status("t1").state == api.TASK_STATE_RUNNING
    assert not node.status("t1").served_ports


def test_previews_task_waits_for_the_port_of_productions_domain():
    spec = api.ServiceSpec(unserved_domains=[api.Domain(name="shop.test", port=8000)])
    wait, networks = PortWait(api.Task(), spec), [SimpleNamespace()]
    assert (wait.ports, wait.is_over(networks, is_healthy=True)) == ((8000,), False)


def test_report_of_a_closed_port_ends_when_the_port_is_no_longer_published():
    task = api.Task(id="t", status={"closed_ports": {"targets": [80]}})
    watch, started = PortWatch(api.ServiceSpec()), Started("c1", 1, 0)
    networks = [SimpleNamespace(address="10.0.0.2/24")]
    assert not watch.begin_check(task, started, networks, 0.0)
    watch.end_pause(100.0)
    assert watch.begin_check(task, started, networks, 100.0)
    status = watch.record_check(events.PortsChecked("t", [], [], {}), task, 100.0)
    assert not status.HasField("closed_ports")
