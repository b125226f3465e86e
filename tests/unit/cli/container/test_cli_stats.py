"""Tests that `swarmctl stats` matches Docker's output formats."""

from typing import Any

from swarm import api


def test_first_format_example_of_dockers_manual_works(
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


def test_traffic_and_disk_use_dockers_decimal_units(
    manager: Any, cluster: Any, swarmctl: Any
) -> None:
    usage = api.TaskUsage(
        task_id="t1",
        network_received_bytes=10_040_000,
        network_sent_bytes=1234,
        disk_written_bytes=5_000_000,
    )
    cluster.usage_answers = [api.StatsResponse(tasks=[usage])] * 2
    form = "table {{.NetIO}}\\t{{.BlockIO}}"
    assert swarmctl("stats", "--no-stream", "--format", form).out == (
        "NET I/O         BLOCK I/O\n10MB / 1.23kB   0B / 5MB\n"
    )


def test_names_of_many_tasks_are_fetched_together(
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
