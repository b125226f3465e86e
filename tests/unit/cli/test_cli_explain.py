"""Tests for the output of `swarmctl explain`."""

import time

from swarm import api

NS = 1_000_000_000


def test_service(manager, cluster, swarmctl) -> None:
    now_ns = time.time_ns()
    failed = api.TaskStatus(
        state=api.TASK_STATE_FAILED,
        timestamp_ns=now_ns - 5 * NS,
        err="task: non-zero exit (3)",
        has_exited=True,
        container=api.ContainerStatus(exit_code=3),
    )
    running = api.Task(
        service_name="web", slot=1, status=api.TaskStatus(state=api.TASK_STATE_RUNNING)
    )
    cluster.explanation = api.ExplainResponse(
        index=9,
        name="web",
        running=1,
        wanted=3,
        waiting=[
            api.WaitingTasks(
                service_name="web",
                tasks=1,
                slots=[3],
                refusals=[
                    api.NodeRefusal(hostname="beta", reason="has no room for 2 CPUs (0.5 free)")
                ],
                advice="update with --update-order stop-first",
            )
        ],
        failing=[
            api.FailingSlot(
                service_name="web",
                slot=2,
                attempts=[api.TaskAttempt(task_id="t1", hostname="beta", status=failed)],
                next_attempt_at_ns=now_ns + 3600 * NS,
            )
        ],
        placed=[
            api.PlacedTask(task=running, hostname="alpha", reason="No other node could run it.")
        ],
    )
    cluster.log_answers = [api.ServiceLogsResponse(lines=[api.LogLine(data=b"no \x1bdatabase")])]
    shown = swarmctl("explain", "service", "web")
    assert (shown.code, shown.err) == (0, "")
    assert shown.out == (
        "service web: 1 of 3 tasks run\n"
        "\n"
        "web.3 fits on no node\n"
        "    beta: has no room for 2 CPUs (0.5 free)\n"
        "    update with --update-order stop-first\n"
        "It starts as soon as one of these nodes can run it.\n"
        "\n"
        "web.2 failed. The last attempts:\n"
        "    5 seconds ago on beta: task: non-zero exit (3)\n"
        "    It restarts in 1h0m0s.\n"
        "    The last lines of its log:\n"
        "        no database\n"
        "\n"
        "web.1 runs on alpha. No other node could run it.\n"
    )
    assert cluster.log_requests[0].references == ["t1"]
    assert cluster.log_requests[0].options.tail == 5
    assert manager.requests[0].service == "web"


def test_held_service_lists_its_dependencies(manager, cluster, swarmctl) -> None:
    waits_for = ["db to be healthy", "migrate to complete"]
    cluster.explanation = api.ExplainResponse(index=9, name="web", waits_for=waits_for)
    cluster.explanation.unmet_dependencies.add(service_name="db")
    assert swarmctl("explain", "service", "web").out == (
        "service web: 0 of 0 tasks run\n"
        "\n"
        "It waits for db to be healthy and migrate to complete.\n"
        "See whether db is slow or has failed with `swarmctl explain service db`.\n"
    )


def test_node(manager, cluster, swarmctl) -> None:
    cluster.explanation = api.ExplainResponse(
        name="beta",
        running=1,
        wanted=2,
        node=api.NodeUse(
            node=api.Node(status=api.NodeStatus(state=api.NODE_STATE_READY)),
            resources=[
                api.ResourceUse(kind="CPUs", total=4 * NS, reserved=NS // 2),
                api.ResourceUse(kind="memory", total=8 << 30, reserved=2 << 30),
                api.ResourceUse(kind="gpu", total=2, reserved=2),
            ],
            refusal="is paused",
        ),
        placed=[
            api.PlacedTask(task=api.Task(service_name="web", slot=1), reason="reserves 0.5 CPUs"),
            api.PlacedTask(task=api.Task(service_name="agent"), reason="reserves nothing"),
        ],
        waiting=[
            api.WaitingTasks(
                service_name="db", tasks=2, refusals=[api.NodeRefusal(reason="is paused")]
            )
        ],
    )
    assert swarmctl("explain", "node", "self").out == (
        "node beta: ready, active, 1 of 2 tasks run\n"
        "  gets no new tasks, because it is paused\n"
        "  CPUs: 0.5 of 4 reserved, 3.5 free\n"
        "  memory: 2GiB of 8GiB reserved, 6GiB free\n"
        "  gpu: 2 of 2 reserved, 0 free\n"
        "\n"
        "tasks\n"
        "  web.1  reserves 0.5 CPUs\n"
        "  agent  reserves nothing\n"
        "\n"
        "can't run here\n"
        "  2 tasks of db, because this node is paused\n"
    )
    assert manager.requests[-1].node == "m1"
    cluster.explanation.node.node.status.state = api.NODE_STATE_DOWN
    assert "run `swarmctl info`" in swarmctl("explain", "node", "self").out
