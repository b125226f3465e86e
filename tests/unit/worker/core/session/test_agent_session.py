"""Tests of how an agent connects to a manager, stays connected and fails over."""

from __future__ import annotations

from itertools import pairwise

from swarm import api
from swarm.worker.core import effects, events


def kinds(world):
    return [message.WhichOneof("kind") for message in world.manager.heard]


def test_hello_carries_the_last_applied_version(world):
    assert kinds(world) == ["hello"]
    world.assign("t1")
    world.pass_time(1)
    world.give(events.SessionClosed(world.manager.session, "reset"))
    world.pass_time(1)
    hellos = [m.hello for m in world.manager.heard if m.HasField("hello")]
    assert [(h.incarnation, h.store_version) for h in hellos] == [(0, 0), (1, 2)]
    assert hellos[0].address == "10.0.0.1"
    assert hellos[0].description.hostname == "host1"


def test_hello_names_the_routes_unless_some_were_rejected(world):
    def reconnect():
        world.give(events.SessionClosed(world.manager.session, "reset"))
        world.pass_time(1)
        hello = [m.hello for m in world.manager.heard if m.HasField("hello")][-1]
        return hello.routes_version, hello.routed_networks.ids

    world.receive(routes_version=7, routed_networks=api.RoutedNetworks(ids=["back"]))
    world.receive(routes_version=8)
    assert reconnect() == (8, ["back"])
    invalid = api.Assignments(incarnation=1, store_version=9, tasks=[api.Task(id="no spec")])
    world.receive(assignments=invalid, routes_version=9)
    assert reconnect()[0] == 0


def test_heartbeat_uses_the_period_from_the_manager(world):
    world.pass_time(10)
    assert 9 <= kinds(world).count("heartbeat") <= 12
    world.send_info(heartbeat_period_ns=5_000_000_000)
    before = kinds(world).count("heartbeat")
    world.pass_time(20)
    assert 3 <= kinds(world).count("heartbeat") - before <= 6


def test_shorter_period_brings_the_next_heartbeat_forward(world):
    world.send_info(heartbeat_period_ns=60_000_000_000)
    world.pass_time(2)
    world.send_info(heartbeat_period_ns=1_000_000_000)
    before = kinds(world).count("heartbeat")
    world.pass_time(1.1)
    assert kinds(world).count("heartbeat") == before + 1


def test_reconnect_backoff_grows_up_to_one_second(new_world):
    world = new_world(3)
    world.manager_up = False
    world.managers = ("m1:1", "m2:1", "m3:1")
    times = []
    world.start()
    seen = 0
    while len(times) < 12:
        world.settle()
        connects = world.of(effects.Connect)
        times += [world.now] * (len(connects) - seen)
        seen = len(connects)
        world.now = world.core.next_wakeup()
        world.give(events.Wake())
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert 0.05 <= gaps[0] <= 0.15
    assert all(0.5 <= gap <= 1.5 for gap in gaps[4:])
    addresses = [c.address for c in world.of(effects.Connect)]
    assert {*addresses[:3]} == {*addresses[3:6]} == {"m1:1", "m2:1", "m3:1"}


def test_agent_of_large_cluster_retries_ever_more_rarely(world):
    world.send_info(reconnect_spread_ns=10_000_000_000)
    world.held = {effects.Send}
    world.give(events.SessionClosed(world.manager.session, "reset"))
    world.pass_time(60)
    before = len(world.of(effects.Connect))
    world.pass_time(60)
    assert 2 <= len(world.of(effects.Connect)) - before <= 4


def test_late_task_waits_a_period_to_start_and_to_stop(world):
    def send_late(task):
        assignments = api.Assignments(incarnation=1, store_version=5, tasks=[task])
        assignments.late_task_ids.append(task.id)
        world.receive(assignments=assignments)

    task = world.assign("t1", desired=api.TASK_STATE_READY)
    for desired, effect in (
        (api.TASK_STATE_RUNNING, effects.Start),
        (api.TASK_STATE_SHUTDOWN, effects.Stop),
    ):
        task.desired_state = desired
        send_late(task)
        world.pass_time(1.05)
        assert not world.of(effect)
        send_late(task)  # Each new session repeats the task.
        world.pass_time(0.1)
        assert world.of(effect)


def test_agent_leaves_a_manager_that_never_answers(world):
    world.held = {effects.Send}
    world.give(events.SessionClosed(world.manager.session, "reset"))
    world.pass_time(1)
    session = world.of(effects.Connect)[-1].session
    world.pass_time(6)
    assert effects.Disconnect(session) in world.done


def test_agent_leaves_a_manager_that_falls_silent(world):
    world.pass_time(3)
    world.held = {effects.Send}
    session = world.manager.session
    world.pass_time(1.5)
    assert effects.Disconnect(session) not in world.done
    world.pass_time(2)
    # The agent must give up on the manager before the leader marks this node as down.
    assert effects.Disconnect(session) in world.done
    assert any("stopped answering" in down.reason for down in world.of(effects.SessionDown))


def test_the_manager_that_was_lost_is_tried_last(new_world):
    for seed in range(8):
        world = new_world(seed)
        world.managers = ("m1:1", "m2:1", "m3:1")
        world.start()
        world.settle()
        lost = world.of(effects.Connect)[-1].address
        world.manager_up = False
        before = len(world.of(effects.Connect))
        world.give(events.SessionClosed(world.manager.session, "reset"))
        world.pass_time(4)
        after = [connect.address for connect in world.of(effects.Connect)][before:]
        assert {*after[:2]} == {"m1:1", "m2:1", "m3:1"} - {lost}


def test_stalled_agent_does_not_drop_its_manager(world):
    world.pass_time(3)
    world.held = {effects.Send}
    session = world.manager.session
    world.now += 60
    world.give(events.Wake())
    assert effects.Disconnect(session) not in world.done


def test_latest_status_is_kept_until_acknowledged(world):
    world.manager.acknowledges = False
    world.assign("t1")
    world.pass_time(1)
    world.manager.heard.clear()
    world.give(events.SessionClosed(world.manager.session, "reset"))
    world.pass_time(2)
    reports = [u for m in world.manager.heard for u in m.statuses.updates]
    assert [(u.task_id, u.status.state) for u in reports] == [("t1", api.TASK_STATE_RUNNING)]
    world.receive(acknowledged=api.StatusAck(updates=reports))
    world.manager.heard.clear()
    world.manager.tasks["t1"].status.CopyFrom(reports[0].status)
    world.give(events.SessionClosed(world.manager.session, "reset"))
    world.pass_time(2)
    assert not [u for m in world.manager.heard for u in m.statuses.updates]


def test_status_is_resent_to_manager_that_lost_it(world):
    world.assign("t1")
    world.pass_time(1)
    world.manager.heard.clear()
    world.manager.tasks["t1"].status.state = 192
    world.manager.revision += 1
    world.send_complete()
    world.pass_time(1)
    assert [u.task_id for m in world.manager.heard for u in m.statuses.updates] == ["t1"]


def test_statuses_are_sent_in_batches(world):
    for n in range(200):
        world.assign(f"t{n}")
    world.pass_time(2)
    assert kinds(world).count("statuses") < 60


def test_role_change_is_reported_once(world):
    for _ in range(3):
        world.send_info(node=api.Node(role=api.NODE_ROLE_MANAGER))
    assert world.of(effects.RoleChanged) == [effects.RoleChanged(api.NODE_ROLE_MANAGER)]
    world.give(events.CertificateRenewed(api.NODE_ROLE_MANAGER))
    world.send_info(node=api.Node(role=api.NODE_ROLE_MANAGER))
    assert len(world.of(effects.RoleChanged)) == 1
    world.settle()
    world.send_info(node=api.Node(role=api.NODE_ROLE_WORKER))
    assert world.of(effects.RoleChanged)[-1] == effects.RoleChanged(api.NODE_ROLE_WORKER)


def test_renewal_reconnects_only_for_another_role(world):
    session = world.manager.session
    world.give(events.CertificateRenewed(api.NODE_ROLE_WORKER))
    assert effects.Disconnect(session) not in world.done
    world.give(events.CertificateRenewed(api.NODE_ROLE_MANAGER))
    assert effects.Disconnect(session) in world.done
    world.settle()
    assert world.manager.session == session + 1


def test_other_roots_are_reported_until_the_node_has_them(world):
    for _ in range(2):
        world.send_info(root_ids=["new", "old"], manager_ids=["m1"])
    assert world.of(effects.RootsChanged) == [effects.RootsChanged(["new", "old"])]
    assert world.of(effects.TrustManagers)[-1].node_ids == {"m1"}
    world.pass_time(5)
    assert len(world.of(effects.RootsChanged)) == 2
    world.give(events.Described(api.NodeDescription(root_ids=["new", "old"])))
    world.pass_time(10)
    assert len(world.of(effects.RootsChanged)) == 2


def test_managers_are_remembered(world):
    world.managers = ("m5:1", "m6:1")
    world.send_info()
    assert world.core.managers == ["m1:2378", "m5:1", "m6:1"]
    world.settle()
    world.crash()
    world.managers = ()
    world.start()
    assert world.of(effects.Connect)[-1].address in ("m5:1", "m6:1")


def test_given_managers_are_tried_immediately(new_world):
    world = new_world(1)
    world.managers = ()
    world.start()
    world.pass_time(60)
    assert not world.of(effects.Connect)
    world.give(events.ManagersGiven(("m9:1",)))
    assert [c.address for c in world.of(effects.Connect)] == ["m9:1"]


def test_new_description_is_sent_once(world):
    world.give(events.Described(api.NodeDescription(hostname="other")))
    world.give(events.Described(api.NodeDescription(hostname="other")))
    world.settle()
    assert [m.description.hostname for m in world.manager.heard if m.HasField("description")] == [
        "other"
    ]


def test_description_changed_while_connecting_is_sent(new_world):
    world = new_world(1)
    world.start()
    while not world.of(effects.Connect):
        world.step()
    assert not world.of(effects.SessionUp)
    world.give(events.Described(api.NodeDescription(hostname="other")))
    world.settle()
    descriptions = [m.description for m in world.manager.heard if m.HasField("description")]
    assert [description.hostname for description in descriptions] == ["other"]


def test_nothing_is_sent_after_deregistering(world):
    world.give(events.Deregister(), events.ManagersGiven(("m1:2378",)))
    world.give(events.CertificateRenewed(api.NODE_ROLE_WORKER))
    world.pass_time(10)
    assert kinds(world)[-1] == "goodbye"
    assert len(world.of(effects.Connect)) == 1


def test_changes_of_the_machine_reach_the_manager(world):
    fault = api.PortFault(message="port 80 is in use")
    world.give(events.PortFaultsChanged([fault]))
    assert list(world.description().port_faults) == [fault]
    world.give(events.RoutesChanged(["10.8.0.0/16"]))
    assert world.description().routes == ["10.8.0.0/16"]
    world.give(events.DataPathChanged(api.DataPath(mtu=1400)))
    assert world.description() == api.NodeDescription(
        hostname="host1", port_faults=[fault], routes=["10.8.0.0/16"], data_path={"mtu": 1400}
    )


def test_image_duties_are_passed_on(world):
    duties = api.ImageDuties(keep=["a"], forget=["b"], for_services={"db": "secret"})
    world.receive(image_duties=duties)
    assert world.of(effects.KeepImages) == [effects.KeepImages(duties)]
    assert "secret" not in repr(world.of(effects.KeepImages))


def test_new_session_repeats_only_unconfirmed_statuses(world):
    world.manager.acknowledges = False
    for task_id in ("same", "later", "earlier", "withdrawn"):
        world.assign(task_id)
    world.pass_time(1)
    world.withdraw("withdrawn")
    updates = [
        {"task_id": "same", "status": world.status("same")},
        {"task_id": "later", "status": {"state": api.TASK_STATE_ORPHANED}},
        {"task_id": "earlier", "status": {"state": api.TASK_STATE_RUNNING}},
    ]
    world.receive(acknowledged=api.StatusAck(updates=updates))
    world.manager.reported.clear()
    world.give(events.SessionClosed(world.manager.session, "reset"))
    world.pass_time(1)
    assert list(world.manager.reported) == ["earlier"]


def test_huge_error_is_shortened_before_it_is_sent(world):
    world.prepare_fails["t1"] = ("x" * 1_000_000, True)
    world.assign("t1")
    world.pass_time(1)
    assert 0 < len(world.status("t1").err) < 10_000


def test_late_events_of_an_old_session_are_ignored(world):
    old = world.manager.session
    world.give(events.SessionClosed(old, "reset"))
    world.pass_time(1)
    assert len(world.of(effects.SessionUp)) == 2
    world.done.clear()
    world.give(events.Received(old, api.ManagerMessage(info={})), events.SessionClosed(old, ""))
    assert not world.done


def test_renewal_ends_the_pause_between_two_sessions(world):
    world.give(events.SessionClosed(world.manager.session, "the certificate has expired"))
    world.give(events.CertificateRenewed(api.NODE_ROLE_WORKER))
    assert len(world.of(effects.Connect)) == 2
    assert not world.core.connected


def test_session_must_begin_with_all_assignments(new_world):
    world = new_world(1)
    world.send_complete = world.send_change
    world.start()
    world.settle()
    assert "incomplete" in world.of(effects.SessionDown)[0].reason


def test_role_change_is_repeated_until_the_renewal(world):
    world.pass_time(2)
    world.send_info(node=api.Node(role=api.NODE_ROLE_MANAGER))
    world.pass_time(15)
    assert world.of(effects.RoleChanged) == [effects.RoleChanged(api.NODE_ROLE_MANAGER)] * 2


def test_restart_waits_until_the_managers_have_stored_it(world):
    restarting = api.Node(status={"state": api.NODE_STATE_RESTARTING})
    world.send_info(node=restarting)
    world.give(events.AnnounceRestart())
    assert world.of(effects.Send)[-1].message.restarting
    world.send_info()
    assert not world.of(effects.RestartAnnounced)
    world.send_info(node=restarting)
    assert world.of(effects.RestartAnnounced)


def test_status_does_not_wait_for_a_heartbeat(world):
    world.assign("t1")
    world.pass_time(world.config.session.status_batch_s)
    assert world.states("t1") == [api.TASK_STATE_PREPARING, api.TASK_STATE_RUNNING]
