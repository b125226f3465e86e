"""What a node is, as its state folder says: kept in DIR/node.json, replaced as a whole.

Nothing secret is in it: keys are under DIR/certificates, Raft's log under DIR/raft.
"""

import json
import shutil
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from swarm.daemon.disk import write_durably
from swarm.security.key_lock import KeyLock


class StateError(Exception):
    """The state folder can't be used: one line, with the way out."""


@dataclass(frozen=True, slots=True)
class StoredState:
    cluster_id: str = ""
    node_id: str = ""
    listen_addr: str = ""
    advertise_addr: str = ""
    # 0: not (yet) a member of the Raft group.
    raft_id: int = 0
    # While the log is made that of a new cluster: the raft id that this node has in it.
    new_raft_id: int = 0
    # The cluster was made anew without this manager, whose log is kept.
    superseded: bool = False
    # HOST:PORT of managers' mutual TLS listeners, the last that this node heard of.
    managers: tuple[str, ...] = field(default=())


class StateFolder:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.lock = KeyLock(folder)
        self._path = folder / "node.json"
        # It has this name while all that belonged to it is removed.
        self._forgotten = folder / "node.json.forgotten"

    @property
    def raft(self) -> Path:
        return self.folder / "raft"

    @property
    def worker(self) -> Path:
        return self.folder / "worker"

    @property
    def volumes(self) -> Path:
        """Where the oci runtime has them (`worker.runtime.oci`); docker has its own."""
        return self.worker / "runtime" / "oci" / "volumes"

    @property
    def has_log(self) -> bool:
        """Whether Raft's log is there, if only with nothing in it."""
        return any((self.raft / "wal").glob("*.wal"))

    def load(self) -> StoredState:
        """An empty state where there is none: the node is in no cluster. StateError."""
        try:
            content = json.loads(self._path.read_text())
            content["managers"] = tuple(content.get("managers", ()))
            return StoredState(**content)
        except FileNotFoundError:
            return StoredState()
        except OSError as error:
            raise StateError(f"Can't read {self._path}: {error.strerror or error}") from None
        except (ValueError, TypeError, AttributeError):
            raise StateError(
                f"{self._path} is damaged. Restore it from a backup, or move {self.folder} "
                "away, start swarmd again and join again."
            ) from None

    def save(self, state: StoredState) -> None:
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        text = json.dumps(asdict(state), indent=2) + "\n"
        write_durably(self._path, text.encode(), mode=0o600)

    def update_state(self, **changes: object) -> StoredState:
        state = replace(self.load(), **changes)  # pyright: ignore[reportArgumentType]
        self.save(state)
        return state

    def forget_raft(self) -> None:
        """Not a manager any more: its log and keys go, and its old raft id never comes back."""
        known = self.load()
        forgotten = replace(known, raft_id=0, new_raft_id=0, superseded=False)
        # Where only the files are left, the disk may be full of them.
        if forgotten != known:
            self.save(forgotten)
        shutil.rmtree(self.raft, ignore_errors=True)

    def forget_all(self) -> None:
        """The node left its cluster. node.json goes first: nothing half left is started again.
        What tasks wrote to their volumes stays, as an engine keeps it."""
        with suppress(FileNotFoundError):
            self._path.rename(self._forgotten)
        shutil.rmtree(self.raft, ignore_errors=True)
        _remove_except(self.volumes, self.worker)
        self.lock.remove_lock()
        self._forgotten.unlink(missing_ok=True)

    @property
    def is_half_forgotten(self) -> bool:
        """`forget_all` was cut off, by a kill or for want of power."""
        return self._forgotten.exists()


def _remove_except(kept: Path, folder: Path) -> None:
    """All that is in the folder but `kept`, and the folder too where that is not there."""
    if not kept.is_dir():
        shutil.rmtree(folder, ignore_errors=True)
        return
    for path in folder.iterdir():
        if path in kept.parents:
            _remove_except(kept, path)
        elif path.is_dir() and not path.is_symlink():
            if path != kept:
                shutil.rmtree(path, ignore_errors=True)
        else:
            with suppress(OSError):
                path.unlink()
