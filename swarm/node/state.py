"""A node's persistent state in node.json, which is always replaced atomically.

The file has no secrets. Keys are in certificates/, and the Raft log is in raft/.
"""

import json
import shutil
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from swarm.host.disk import write_durably
from swarm.host.trees import remove_tree
from swarm.images.former import leave_cluster
from swarm.images.layout import MALFORMED, Layout
from swarm.node.errors import StateError
from swarm.security.key_lock import KeyLock


@dataclass(frozen=True, slots=True)
class StoredState:
    cluster_id: str = ""
    node_id: str = ""
    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    # The raft id is 0 if the node isn't a member of the Raft group.
    raft_id: int = 0
    # While --force-new-cluster is in progress, this is the node's raft id in the new cluster.
    new_raft_id: int = 0
    # True if the cluster was recreated without this manager. The old Raft log stays on disk.
    superseded: bool = False
    # The last known HOST:PORT addresses of the managers' mutual TLS listeners.
    managers: tuple[str, ...] = field(default=())


class StateFolder:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.raft = folder / "raft"
        self.worker = folder / "worker"
        self.generations = self.worker / "generations"
        # The oci runtime keeps the volumes that are in no dataset in this folder.
        self.volumes = self.worker / "runtime" / "oci" / "volumes"
        # The repositories of a "node:" backup target are in this folder.
        self.backups = self.worker / "backups"
        self.images = self.worker / "images"
        # `cluster restore` unpacks a backup here.
        self.downloads = folder / "downloads"
        self.lock = KeyLock(folder)
        self._path = folder / "node.json"
        # node.json is renamed to this path while the cluster's files are being deleted.
        self._forgotten = folder / "node.json.forgotten"

    @property
    def has_log(self) -> bool:
        """Whether a Raft log exists, even an empty one."""
        return any((self.raft / "wal").glob("*.wal"))

    def load(self) -> StoredState:
        """Read node.json, or return an empty state if it is missing.

        Raise StateError if the file is damaged, unreadable or from a newer version.
        """
        try:
            content = json.loads(self._path.read_text())
            content["managers"] = tuple(content.get("managers", ()))
            if unknown := content.keys() - asdict(StoredState()).keys():
                raise StateError(
                    f"A newer swarmd has written {self._path} (it has the key {min(unknown)}). "
                    "Install that version again."
                )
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
        """Delete the Raft log, its encryption key and this node's Raft id."""
        known = self.load()
        forgotten = replace(known, raft_id=0, new_raft_id=0, superseded=False)
        # Write node.json only if it changes. The write can fail on a full disk, and the Raft log
        # below would then never be deleted to make room.
        if forgotten != known:
            self.save(forgotten)
        shutil.rmtree(self.raft, ignore_errors=True)

    def forget_all(self) -> None:
        """Delete the cluster's files but keep volumes, their backups and named images.

        node.json is renamed first, so that a node never starts from half-deleted state.
        """
        with suppress(FileNotFoundError):
            self._path.rename(self._forgotten)
        shutil.rmtree(self.raft, ignore_errors=True)
        # `cluster restore` links to a target's folder, and the next cluster must not write there.
        for link in filter(Path.is_symlink, self.backups.glob("*")):
            link.unlink()
        self._release_pool()
        # Other files go first, because the images' index needs room on the disk.
        data = [self.generations, self.volumes, self.backups]
        _remove_except([*data, self.images], self.worker)
        try:
            has_images = leave_cluster(Layout(self.images))
        except (OSError, *MALFORMED) as error:
            has_images = isinstance(error, OSError)  # `init` and `join` try again.
        if not has_images:
            _remove_except(data, self.worker)
        self.lock.remove_lock()
        self._forgotten.unlink(missing_ok=True)

    def set_data_aside(self) -> Path | None:
        """Move the data that survives `forget_all` out of the node's sight, and return its folder.

        A clone that reported its original's data could take it over while the original is down.
        """
        self._release_pool()
        aside = self.folder / "cloned-data" / self.load().node_id
        for path in (self.generations, self.volumes, self.backups, self.images):
            if path.is_dir() and any(path.iterdir()):
                aside.mkdir(parents=True, exist_ok=True)
                path.rename(aside / path.name)
        return aside if aside.exists() else None

    def _release_pool(self) -> None:
        """Unmount the btrfs pool. Its file stays, and the node mounts it again after a join."""
        from swarm.worker.volumes.outcome import StepFailed
        from swarm.worker.volumes.pool.pool_file import PoolFile

        with suppress(StepFailed):  # A mount that stays doesn't keep the node from leaving.
            PoolFile(self.generations).release()

    @property
    def is_half_forgotten(self) -> bool:
        """Whether a crash interrupted the deletion of the cluster's files."""
        return self._forgotten.exists()


def _remove_except(kept: list[Path], folder: Path) -> None:
    """Delete everything in `folder` except `kept`, or the whole folder if none of them exists."""
    kept = [path for path in kept if path.is_dir()]
    if not kept:
        remove_tree(folder)
        return
    for path in folder.iterdir():
        if any(path in one.parents for one in kept):
            _remove_except(kept, path)
        elif path.is_dir() and not path.is_symlink():
            if path not in kept:
                remove_tree(path)
        else:
            with suppress(OSError):
                path.unlink()
