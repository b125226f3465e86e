"""A key that 0.4.0 kept outside its volume never turns into an empty file."""

import json
import stat
from pathlib import Path

import pytest

from swarm import migrations
from swarm.model.images.file_trees import Entry
from swarm.worker.volumes.following import copy_changes
from swarm.worker.volumes.live_folder import LiveFolder

TOP = Entry(".", stat.S_IFDIR | 0o755)
KEY = Entry("a.key", stat.S_IFREG | 0o600, content="key", is_untracked=True)


@pytest.fixture
def start_task(tmp_path: Path):
    """Return a function that prepares a volume of 0.4.0, and returns the key's content."""
    (root := tmp_path / "volume").joinpath(".swarm").mkdir(parents=True)
    (root / ".swarm/sent-0.json").write_text(json.dumps([TOP, KEY]))
    (root / "a.key").touch()

    def start(secret: bytes = b"", generations: tuple[bytes, ...] = ()) -> bytes:
        others = [LiveFolder(root), LiveFolder(tmp_path / "missing")]
        for number, data in enumerate(generations):
            (other := tmp_path / str(number)).mkdir()
            (other / "a.key").write_bytes(data)
            others.append(LiveFolder(other))
        tree = dict.fromkeys([TOP, KEY] if secret else [TOP], Path())
        volume = copy_changes(root, tree, {"a.key": secret} if secret else {})
        migrations.convert_volume(volume.folder, volume.record.entries, lambda: others)
        return (root / "a.key").read_bytes()

    return start


def test_key_stays_after_a_task_has_brought_it(start_task):
    assert start_task(b"secret", (b"older",)) == b"secret"
    assert start_task() == b"secret"


def test_restored_volume_gets_the_key_of_the_replaced_one(start_task):
    assert start_task(generations=(b"secret", b"", b"secret")) == b"secret"
    assert start_task(b"secret") == b"secret"


@pytest.mark.parametrize("generations", [(), (b"",), (b"one", b"another")])
def test_task_never_starts_with_an_unknown_key(start_task, generations):
    with pytest.raises(ValueError, match=r"content of a\.key.*Deploy from a checkout"):
        start_task(generations=generations)
    assert start_task(b"secret") == b"secret"
