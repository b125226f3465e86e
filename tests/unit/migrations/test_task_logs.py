"""Tests for the log of a task that an older release has started."""

from swarm.migrations import adopt_log
from swarm.worker.runtime.driver import LogQuery
from swarm.worker.runtime.log_files.reader import LogReader, read_log


async def test_old_monitor_keeps_rotating_its_adopted_files(tmp_path):
    task, folder = tmp_path / "task", tmp_path / "logs"
    task.mkdir()
    folder.mkdir()
    for number, name in enumerate(("log.10", "log.2", "log.1", "log"), 1):
        (task / name).write_bytes(b"%d o F %d\n" % (number, number))
    adopt_log(task, folder)
    with (task / "log").open("ab") as open_log:
        open_log.write(b"5 o F 5\n")
    (task / "log").rename(task / "log.1")
    (task / "log").write_bytes(b"6 o F 6\n")
    (folder / "0").unlink()
    adopt_log(task, folder)
    adopt_log(task, folder)
    lines = read_log(LogReader(folder, LogQuery()), lambda: True)
    assert b"".join([line.data async for line in lines]) == b"2\n3\n4\n5\n6\n"
