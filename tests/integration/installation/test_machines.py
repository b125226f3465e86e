"""Each test machine has its own disk, so that tests notice a file that only one machine has."""

from contextlib import closing
from pathlib import Path

from tests.support.linux.machines import Machines
from tests.support.paths import EXAMPLES, ROOT


def test_machine_sees_only_what_the_test_gives_it(tmp_path: Path) -> None:
    shared, copied = tmp_path / "shared", tmp_path / "copied"
    for folder in (shared, copied):
        folder.mkdir()
        (folder / "old").touch()
    with closing(Machines(["n1", "n2"], [shared])) as machines:
        n1, n2 = machines.all.values()
        n1.copy_folder(copied)
        n1.shell(f"test -e {copied}/old; touch {shared}/new /tmp/new /srv/new /var/lib/swarm/new")
        files = [shared / "old", shared / "new", ROOT / "swarm"]
        hidden = [copied, EXAMPLES / "shop", n1.state, "/tmp/new", "/srv/new", "/var/lib/swarm/new"]
        assert [path for path in [*files, *hidden] if n2.path(str(path)).exists()] == files
