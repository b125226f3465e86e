"""Tests that `swarmctl stats` matches Docker's output formats."""

from typing import Any

from swarm import api


def test_the_format_that_docker_shows_first_in_its_manual(
    manager: Any, cluster: Any, swarmctl: Any
) -> None:
    cluster.usage_answers = [
        api.StatsResponse(
            tasks=[
                api.TaskUsage(
                    task_id="abcdefghijklmnopqrstuvwxy",
                    node_id="m1",
                    measured_at_ns=second * 10**9,
                    cpu_total_ns=second * 10**8,
                )
            ]
        )
        for second in (1, 2)
    ]
    form = "table {{.Container}}\\t{{.CPUPerc}}"
    assert swarmctl("stats", "--no-stream", "--format", form).out == (
        "CONTAINER      CPU %\nabcdefghijkl   10.00%\n"
    )


def test_names_of_many_tasks_are_asked_for_at_once(
    manager: Any, cluster: Any, swarmctl: Any
) -> None:
    """Fetching task names one by one is slow if the manager is far away."""
    service = api.Service(id="s1", name="web")
    cluster.specs["s1"] = api.ServiceSpec()
    tasks = [cluster.add_task(service, slot, "m1") for slot in range(1, 51)]
    answer = api.StatsResponse(
        tasks=[api.TaskUsage(task_id=task.id, node_id="m1") for task in tasks]
    )
    cluster.usage_answers = [answer, answer]
    shown = swarmctl("stats", "--no-stream", "--format", "{{.Name}}").out
    assert shown.splitlines() == [f"web.{slot}" for slot in range(1, 51)]
    assert manager.calls == ["Stats", "ListTasks", "ListNodes"]
