"""Bytes into a container and out of it, with `cp` and `exec`."""

from __future__ import annotations

from functools import partial

from benchmarks.suite.comparison import API, SDK, Comparison
from benchmarks.suite.inputs import BASE
from benchmarks.suite.systems import System
from swarm.sdk import api, find_container

_CLEAR = "rm -rf copy; docker exec box rm -rf /tmp/input"


def measure(comparison: Comparison) -> None:
    comparison.load_base()
    comparison.run_everywhere(f"$CLI run -d --name box {BASE} sleep 9999")
    comparison.time_command("ps", "$CLI ps", "box")
    comparison.time_command("exec", "$CLI exec box seq 3", 3)
    for megabytes in (10, 1000):
        _measure_file(comparison.for_size(megabytes), megabytes)
    _measure_tree(comparison.for_size(100), 100)
    comparison.run_everywhere("rm -rf copy input; $CLI rm -f box")


def _measure_file(comparison: Comparison, megabytes: int) -> None:
    comparison.inputs.write_file("input", megabytes)
    size, size_bytes, time_command = f"{megabytes} MB", megabytes * 10**6, comparison.time_command
    time_command(f"cp of {size} in", "$CLI cp input box:/tmp/", before=_CLEAR)
    script = "$CLI cp box:/tmp/input copy; wc -c <copy"
    time_command(f"cp of {size} out", script, size_bytes, before="rm -f copy")
    time_command(f"{size} out of exec", "$CLI exec box cat /tmp/input | wc -c", size_bytes)
    # busybox's `wc` would take longer than the stream.
    script = "cat input | $CLI exec -i box sh -c 'cat >/dev/null; seq 3'"
    time_command(f"{size} into exec", script, 3)
    works = {SDK: partial(_read_with_sdk, size_bytes), API: partial(_read_with_api, size_bytes)}
    comparison.time_calls(f"reading a file of {size}", works, True)


def _read_with_sdk(size_bytes: int, system: System) -> bool:
    view = find_container(system.client, "box").task or api.TaskView()
    _, chunks = system.client.tasks.read_files(view.task.id, "/tmp/input")
    return sum(map(len, chunks)) > size_bytes


def _read_with_api(size_bytes: int, system: System) -> bool:
    return sum(map(len, system.api.stream("/containers/box/archive?path=/tmp/input"))) > size_bytes


def _measure_tree(comparison: Comparison, megabytes: int) -> None:
    (comparison.inputs.folder / "input").unlink()
    count = comparison.inputs.write_tree("input", megabytes)
    comparison.time_command(f"cp of {count} files in", "$CLI cp input box:/tmp/", before=_CLEAR)
    script = "$CLI cp box:/tmp/input copy; find copy -type f | wc -l"
    comparison.time_command(f"cp of {count} files out", script, count, before="rm -rf copy")
