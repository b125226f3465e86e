"""An agent's leases and copies, as a dataset's node and as its standby."""

import pytest

from swarm import api
from swarm.model.failover import (
    COPY_LAG_MAX_S,
    COPY_PERIOD_S,
    LEASE_PERIOD_S,
    LEASE_RELEASE_S,
    LEASE_S,
    TAKEOVER_WAIT_S,
)
from swarm.model.messages import copy_with
from swarm.worker.core import effects, events
from swarm.worker.core.machine.shutdown import HANDOVER_S
from swarm.worker.core.network.facts import Element, link_device

DATASET = api.Dataset(id="d", node_id="node1", generation={"id": "g1", "incarnation": 1})
NAMES = {"dataset_id": "d", "generation_id": "g1", "lease_id": "L1"}
OWN = api.StandbyPair(node_id="node1", standby={"node_id": "node2"}, **NAMES)
THEIRS = api.StandbyPair(node_id="node2", standby={"node_id": "node1"}, **NAMES)
LABEL, ASKED = api.CopyLabel(**NAMES), api.Leases(request_number=7, generation_ids=["g1", "g9"])
LINK = (link_device("db", "n1"), "10.0.1.11")
TAKE_OVER = api.VolumeStep(
    id="f1",
    transfer_id="t1",
    next_id="g2",
    volumes=[{"name": "data", "created": True}],
    take_over={"label": LABEL, "awaits_lease": True},
)


@pytest.fixture
def world(new_world):
    world = new_world(1)
    world.data_path = api.DataPath(address="192.0.2.1", port=2378, mtu=1500)
    world.manager.nodes = [api.PeerNode(node_id="node1", number=1, data_path=world.data_path)]
    world.manager.networks = [api.Network(id="n1", subnet="10.0.1.0/24", gateway="10.0.1.254")]
    world.engine = api.EngineDescription(allowed=["host-network"])
    world.start()
    world.settle()
    return world


def run_db(world, spec: api.ServiceSpec | None = None) -> None:
    address = api.NetworkAddress(network_id="n1", address=f"{LINK[1]}/24", primary=True)
    volumes = [api.TaskVolume(name="data", generation_id="g1")]
    world.assign("db", spec, addresses=[] if spec else [address], volumes=volumes)
    world.settle()


def grant(world, node_id: str = "node2") -> None:
    """Answer the latest request to the standby."""
    world.give(events.LeasesGranted(node_id, world.of(effects.AskStandby)[-1].request))
    world.settle()


def end_copy(world, error: str = "") -> str:
    """End the running copy, and return the lease that it has named."""
    lease_id = world.of(effects.SendCopy)[-1].copy.label.lease_id
    world.give(events.CopySent("d", error))
    world.settle()
    return lease_id


def is_free(world) -> bool:
    return Element("own", LINK) in world.kernel


def restart(world, *, manager_up: bool = False) -> None:
    world.crash()
    world.done.clear()
    world.manager_up = manager_up
    world.start()
    world.settle()


@pytest.fixture
def holder(world):
    """Return a node whose task db runs under a lease. No copy is running."""
    world.send_data(datasets=[DATASET], pairs=[OWN])
    run_db(world)
    grant(world)
    assert [end_copy(world), end_copy(world)] == ["", "L1"]
    return world


def test_task_starts_only_after_a_first_grant(world) -> None:
    world.send_data(datasets=[DATASET], pairs=[OWN])
    run_db(world)
    grant(world, "node3")
    assert not world.containers
    (asked,) = (one.leases for one in world.manager.heard if one.HasField("leases"))
    world.receive(leases=asked)
    world.settle()
    assert (world.containers["db"].starts, is_free(world)) == (1, False)


def test_lease_counts_from_the_request(holder) -> None:
    holder.pass_time(LEASE_PERIOD_S)
    asked_at, request = holder.now, holder.of(effects.AskStandby)[-1].request
    holder.pass_time(5)
    holder.give(events.LeasesGranted("node2", api.Leases(request_number=request.request_number)))
    assert holder.of(effects.RenewLinks)[-1].end_by_link[LINK] < asked_at + LEASE_S
    holder.give(events.LeasesGranted("node2", request))
    assert holder.of(effects.RenewLinks)[-1].end_by_link == {LINK: asked_at + LEASE_S}


def test_task_doesnt_start_after_the_lease_has_ended(world) -> None:
    world.send_data(datasets=[DATASET], pairs=[OWN])
    grant(world)
    world.pass_time(LEASE_S)
    run_db(world)
    assert not world.containers


def test_running_task_is_renewed_before_it_needs_a_lease(world) -> None:
    world.send_data(datasets=[DATASET])
    run_db(world)
    world.send_data(datasets=[DATASET], pairs=[OWN])
    assert is_free(world)
    world.done.clear()
    world.pass_time(LEASE_PERIOD_S)
    grant(world)
    kinds = [type(one) for one in world.done if isinstance(one, effects.RouterEffect)]
    assert (kinds, is_free(world)) == ([effects.RenewLinks, effects.ChangeRouter], False)


@pytest.mark.parametrize("slow", [effects.ChangeRouter, effects.Save])
def test_copy_names_the_lease_only_once_it_is_in_force(world, slow: type) -> None:
    world.send_data(datasets=[DATASET])
    run_db(world)
    world.send_data(datasets=[DATASET], pairs=[OWN])
    world.held.add(slow)
    grant(world)
    end_copy(world)
    world.pass_time(COPY_PERIOD_S)
    assert end_copy(world) == ""
    world.release(slow)
    assert end_copy(world) == "L1"


def test_lease_isnt_named_while_an_earlier_change_runs(world) -> None:
    world.send_data(datasets=[DATASET])
    run_db(world)
    world.held.add(effects.ChangeRouter)
    world.assign("other")
    world.send_data(datasets=[DATASET], pairs=[OWN])
    grant(world)
    end_copy(world)
    world.pass_time(COPY_PERIOD_S)
    assert end_copy(world) == ""


def test_restarted_agent_still_names_its_lease(holder) -> None:
    holder.held.add(effects.ReadRouter)
    restart(holder, manager_up=True)
    holder.send_data(datasets=[DATASET], pairs=[OWN])
    assert end_copy(holder) == "L1"


def test_standby_can_grant_only_its_own_leases(world) -> None:
    other = copy_with(OWN, dataset_id="e", generation_id="g9")
    other.standby.node_id = "node3"
    world.send_data(datasets=[DATASET], pairs=[OWN, other])
    run_db(world)
    asked = world.of(effects.AskStandby)[-1]
    assert (asked.standby.node_id, asked.request.generation_ids) == ("node3", ["g9"])
    forged = copy_with(ASKED, request_number=asked.request.request_number)
    world.give(events.LeasesGranted("node3", forged))
    world.settle()
    assert not world.containers


def test_task_outside_the_router_keeps_the_lease_unnamed(world) -> None:
    world.send_data(datasets=[DATASET])
    run_db(world, api.ServiceSpec(task={"networks": [{"network_id": "host"}]}))
    world.send_data(datasets=[DATASET], pairs=[OWN])
    grant(world)
    end_copy(world)
    world.pass_time(COPY_PERIOD_S)
    assert end_copy(world) == ""
    world.exit("db", 0)
    world.settle()
    assert end_copy(world) == "L1"


def test_task_outside_the_router_waits_for_the_lease_to_go(world) -> None:
    world.send_data(datasets=[DATASET], pairs=[OWN])
    grant(world)
    run_db(world, api.ServiceSpec(task={"networks": [{"network_id": "host"}]}))
    assert not world.containers
    world.send_data(datasets=[DATASET])
    assert world.containers["db"].starts


def test_new_standby_is_named_only_after_it_is_saved(holder) -> None:
    holder.held.add(effects.Save)
    pair = api.StandbyPair(
        node_id="node1", standby={"node_id": "node3"}, **NAMES | {"lease_id": "2"}
    )
    holder.send_data(datasets=[DATASET], pairs=[pair])
    assert end_copy(holder) == ""
    holder.release(effects.Save)
    assert end_copy(holder) == "2"
    restart(holder)
    assert [one.standby.node_id for one in holder.of(effects.AskStandby)] == ["node3"]


def test_restart_neither_lifts_nor_renews_a_lease(holder) -> None:
    restart(holder, manager_up=True)
    holder.pass_time(1)
    assert (is_free(holder), holder.of(effects.RenewLinks)) == (False, [])
    grant(holder)
    assert list(holder.of(effects.RenewLinks)[0].end_by_link) == [LINK]


def test_only_a_row_in_force_lifts_the_lease(holder) -> None:
    holder.send_data()
    asked = len(holder.of(effects.AskStandby))
    holder.pass_time(LEASE_S)
    assert (is_free(holder), len(holder.of(effects.AskStandby))) == (False, asked)
    holder.send_data(datasets=[DATASET], pairs=[copy_with(OWN, lease_id="")])
    assert is_free(holder)


def test_lease_of_a_withdrawn_generation_ends_with_its_task(holder) -> None:
    holder.send_data()
    holder.exit("db", 0)
    holder.settle()
    assert not [kind for kind, _ in holder.rows if kind in ("pair", "lease")]


def test_failing_renewal_is_a_fault_of_the_network(holder) -> None:
    holder.give(events.LinksRenewed("no such set"))
    assert holder.core.network.fault == "no such set"
    holder.exit("db", 0)
    assert not holder.core.network.fault


def test_copies_follow_the_period_and_new_volumes(holder) -> None:
    holder.pass_time(COPY_PERIOD_S - 1)
    assert len(holder.of(effects.SendCopy)) == 2
    holder.pass_time(2 * COPY_PERIOD_S)
    assert len(holder.of(effects.SendCopy)) == 3
    end_copy(holder)
    end_copy(holder)
    grown = copy_with(DATASET)
    grown.volumes.add(name="data", created=True)
    holder.send_data(datasets=[grown], pairs=[OWN])
    assert holder.of(effects.SendCopy)[4].copy.created_volumes == ["data"]
    holder.send_data(datasets=[grown], obsolete_copy_ids=["d"])
    assert (holder.of(effects.CancelCopy), holder.of(effects.DeleteCopies)) == (
        [effects.CancelCopy("d")],
        [],
    )
    end_copy(holder, "cancelled")
    assert holder.of(effects.DeleteCopies)


def test_only_lasting_error_is_reported(holder) -> None:
    for number in range(5):
        assert bool(holder.description().data.copy_errors) == (number == 4)
        holder.pass_time(COPY_PERIOD_S)
        end_copy(holder, f"error {number}")
    assert holder.description().data.copy_errors == {"d": "error 2"}
    holder.pass_time(COPY_PERIOD_S)
    end_copy(holder)
    assert not holder.description().data.copy_errors


def test_slow_copy_is_reported_until_a_quick_one_ends(holder) -> None:
    holder.pass_time(COPY_LAG_MAX_S - 1)
    assert not holder.description().data.copy_errors
    holder.pass_time(2)
    assert "too large" in holder.description().data.copy_errors["d"]
    holder.pass_time(COPY_LAG_MAX_S)
    end_copy(holder)
    assert holder.description().data.copy_errors
    end_copy(holder)
    assert not holder.description().data.copy_errors


def announce_restart(world) -> None:
    world.give(events.AnnounceRestart())
    world.receive(info={"node": {"status": {"state": api.NODE_STATE_RESTARTING}}})
    world.settle()


def test_agent_exits_only_once_its_task_needs_no_lease(holder) -> None:
    announce_restart(holder)
    assert holder.core.restart_timeout_s == LEASE_RELEASE_S
    holder.held.add(effects.ChangeRouter)
    holder.send_data(datasets=[DATASET], pairs=[copy_with(OWN, lease_id="")])
    assert not holder.of(effects.RestartAnnounced)
    holder.release(effects.ChangeRouter)
    assert (is_free(holder), len(holder.of(effects.RestartAnnounced))) == (True, 1)


@pytest.mark.parametrize("end", [{"lease_id": ""}, {"is_failing_over": True}])
@pytest.mark.parametrize("is_shutdown", [False, True])
def test_standby_exits_only_once_nobody_needs_its_grants(world, is_shutdown, end: dict) -> None:
    world.send_data(pairs=[THEIRS])
    world.give(events.ShutDown()) if is_shutdown else announce_restart(world)
    world.pass_time(5)
    done = effects.AllStopped if is_shutdown else effects.RestartAnnounced
    assert not world.of(done)
    world.send_data(pairs=[copy_with(THEIRS, **end)])
    assert world.of(done)


@pytest.mark.parametrize("is_moving", [False, True])
def test_shutdown_waits_for_a_last_copy_and_a_move(holder, is_moving: bool) -> None:
    holder.send_data(datasets=[DATASET], pairs=[copy_with(OWN, is_moving=is_moving)])
    holder.pass_time(COPY_PERIOD_S)
    holder.give(events.ShutDown())
    holder.pass_time(3)
    end_copy(holder)  # This one began while the task ran.
    assert not holder.of(effects.AllStopped)
    end_copy(holder)
    assert bool(holder.of(effects.AllStopped)) != is_moving
    holder.pass_time(HANDOVER_S)
    assert holder.of(effects.AllStopped)


def test_standby_answers_only_the_datasets_node(world) -> None:
    world.send_data(pairs=[THEIRS])
    restart(world)
    granted = api.Leases(request_number=7, generation_ids=["g1"])
    assert world.core.grant_leases("node2", ASKED) == granted
    assert not world.core.grant_leases("node3", ASKED).generation_ids
    assert world.core.accepts_copy("node2", LABEL)
    assert not world.core.accepts_copy("node3", LABEL)
    assert not world.core.accepts_copy("node2", copy_with(LABEL, generation_id="g0"))
    assert not world.of(effects.AskStandby)


def store_copy(world, age_s: float = 0, volume: str = "data", **label: str) -> None:
    taken_at_ns = world.now_ns - int(age_s * 1e9)
    copy = api.StandbyCopy(label=NAMES | label, volumes=[volume], taken_at_ns=taken_at_ns)
    world.give(events.CopyStored(copy))


def fail_over(world, step: api.VolumeStep = TAKE_OVER) -> None:
    world.send_data(pairs=[copy_with(THEIRS, is_failing_over=True)], steps=[step])


@pytest.mark.parametrize("is_restarted", [False, True])
def test_takeover_waits_again_after_a_restart_or_a_cancel(world, is_restarted: bool) -> None:
    fail_over(world)
    world.pass_time(20)
    if is_restarted:
        restart(world, manager_up=True)
    assert not world.core.grant_leases("node2", ASKED).generation_ids
    store_copy(world)
    step = TAKE_OVER if is_restarted else copy_with(TAKE_OVER, id="f2", transfer_id="t2")
    fail_over(world, step)
    world.pass_time(TAKEOVER_WAIT_S - 1)
    fail_over(world, step)
    assert not world.of(effects.RunStep)
    world.pass_time(1)
    assert world.of(effects.RunStep) == [effects.RunStep(step)]


@pytest.mark.parametrize(
    ("copy", "error", "is_refused_to_users"),
    [
        ({"generation_id": "g0"}, "The standby has no complete copy.", True),
        ({"lease_id": "L0"}, "The old node wasn't ready for a failover", False),
        ({"volume": "other"}, "The standby's copy lacks volume data.", False),
    ],
)
def test_standby_refuses_an_unfit_copy(world, copy, error: str, is_refused_to_users: bool) -> None:
    store_copy(world, **copy)
    fail_over(world)
    world.pass_time(TAKEOVER_WAIT_S)
    assert world.description().step_results[0].error.startswith(error)
    accepted = copy_with(TAKE_OVER, id="f2", transfer_id="t2")
    accepted.take_over.label.lease_id = ""
    fail_over(world, accepted)
    world.pass_time(TAKEOVER_WAIT_S)
    assert bool(world.of(effects.RunStep)) != is_refused_to_users


@pytest.mark.parametrize(("awaits_lease", "runs"), [(True, False), (True, True), (False, False)])
def test_only_a_user_accepts_a_damaged_copy(world, awaits_lease: bool, runs: bool) -> None:
    step = copy_with(TAKE_OVER)
    step.take_over.awaits_lease, step.take_over.accepts_damage = awaits_lease, runs
    world.give(events.CopyStored(api.StandbyCopy(label=LABEL, volumes=["data"], is_damaged=True)))
    for _ in range(2):
        fail_over(world, step)
    world.pass_time(TAKEOVER_WAIT_S)
    assert len(world.of(effects.ScrubPool)) == awaits_lease
    assert bool(world.of(effects.RunStep)) == runs


def test_damaged_file_is_reported_until_it_is_gone(world) -> None:
    world.send_data(datasets=[DATASET])
    for damaged in ({"g1": "data/file"}, {}):
        world.give(events.PoolScrubbed(damaged))
        world.settle()
        assert world.description().data.damaged_files == damaged


def waiting(wait_s: int) -> api.VolumeStep:
    step = copy_with(TAKE_OVER)
    step.take_over.wait_ns = wait_s * 10**9
    return step


@pytest.mark.parametrize(("changed_s", "total_s"), [(300, 300), (60, 60), (1, TAKEOVER_WAIT_S)])
def test_standby_waits_as_told_also_with_an_old_copy(world, changed_s: int, total_s: int) -> None:
    store_copy(world, age_s=3600)
    began_ns = world.now_ns
    fail_over(world, waiting(300))
    world.pass_time(20)
    fail_over(world, waiting(changed_s))
    world.pass_time(total_s - 21)
    assert world.description().data.waits == [api.FailoverWait(transfer_id="t1", since_ns=began_ns)]
    assert not world.of(effects.RunStep)
    world.pass_time(1)
    assert world.of(effects.RunStep)


def test_copies_cause_no_reports(world) -> None:
    world.send_data(pairs=[THEIRS])
    store_copy(world)
    world.pass_time(COPY_PERIOD_S)
    sent = sum(one.HasField("description") for one in world.manager.heard)
    store_copy(world)
    world.pass_time(COPY_PERIOD_S)
    assert sum(one.HasField("description") for one in world.manager.heard) == sent
    assert world.description().data.copies == [api.StandbyCopy(label=LABEL, volumes=["data"])]


def test_copy_is_deleted_only_when_the_managers_name_it(world) -> None:
    store_copy(world)
    world.send_data()
    assert not world.of(effects.DeleteCopies)
    world.send_data(obsolete_copy_ids=["d", "unknown"])
    world.give(events.CopiesDeleted("d", "busy"))
    assert world.of(effects.DeleteCopies) == [effects.DeleteCopies("d")]
    world.pass_time(2)
    world.give(events.CopiesDeleted("d"))
    assert not [*world.core.copies, *world.description().data.copies]


def test_standby_reports_its_row_once_managers_forget_it(world) -> None:
    theirs = copy_with(DATASET, node_id="node2")
    world.send_data(standby_datasets=[theirs])
    store_copy(world)
    assert not world.description().data.copied_datasets
    world.send_data()
    assert world.description().data.copied_datasets == [theirs]
    assert world.core.find_copied_dataset("d") == theirs
    world.send_data(obsolete_copy_ids=["d"])
    world.give(events.CopiesDeleted("d"))
    assert not world.description().data.copied_datasets
