"""The SQLite database in which an agent keeps its state across restarts.

It has one table of `swarm.worker.core.events.Row`. All methods block and should be called from a
single worker thread. The file contains specs but no secrets, and only its owner can read it.

The database keeps working on a full disk, because it owns more space than it uses. SQLite reuses
its free pages and its write-ahead log, and no other process can take them away.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from swarm.host.disk import is_no_space
from swarm.worker.core.events import Row

FORMAT = 1
# The reserve holds the rows of some thousand tasks.
RESERVE_BYTES = 2 << 20
_PAGE_BYTES = 4096
# Rows are read only at the start. SQLite's default cache would keep the whole reserve in memory.
_CACHED_PAGES = 64

_DAMAGED = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


class DatabaseError(Exception):
    """The database can't be used. The message names the file and says what to do."""


class Database:
    def __init__(self, path: Path) -> None:
        """Open or create the database, or raise DatabaseError."""
        self.path = path
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch(mode=0o600)
            # The connection is opened in one thread and used in another.
            self._connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
        except (OSError, sqlite3.Error) as error:
            raise self._wrap_error(error) from None
        try:
            self._check_format()
            self._connection.execute("PRAGMA journal_mode = WAL")
            self._connection.execute("PRAGMA synchronous = FULL")
            self._connection.execute(f"PRAGMA cache_size = {_CACHED_PAGES}")
            self._connection.execute(
                "CREATE TABLE IF NOT EXISTS rows (kind TEXT NOT NULL, key TEXT NOT NULL, "
                "value BLOB NOT NULL, PRIMARY KEY (kind, key)) WITHOUT ROWID"
            )
            self._connection.execute(f"PRAGMA user_version = {FORMAT}")
            # Start the log again long before it has used up its share of the reserve.
            pages = RESERVE_BYTES // _PAGE_BYTES // 4
            self._connection.execute(f"PRAGMA wal_autocheckpoint = {pages}")
            self._refill_reserve()
        except sqlite3.Error as error:
            self._connection.close()
            raise self._wrap_error(error) from None
        except DatabaseError:
            self._connection.close()
            raise

    def load(self) -> list[Row]:
        try:
            return [Row(*row) for row in self._connection.execute("SELECT * FROM rows")]
        except sqlite3.Error as error:
            raise self._wrap_error(error) from None

    def save(self, puts: Sequence[Row], deletes: Sequence[tuple[str, str]]) -> None:
        """Apply the changes atomically and sync them to disk, or raise DatabaseError."""
        connection = self._connection
        try:
            connection.execute("BEGIN IMMEDIATE")
            connection.executemany("INSERT OR REPLACE INTO rows VALUES (?, ?, ?)", puts)
            connection.executemany("DELETE FROM rows WHERE kind = ? AND key = ?", deletes)
            connection.execute("COMMIT")
        except sqlite3.Error as error:
            if connection.in_transaction:
                connection.execute("ROLLBACK")
            raise self._wrap_error(error) from None
        self._refill_reserve()

    def close(self) -> None:
        """Close the database, but keep the space of its log for the next agent."""
        # The last connection deletes the log, unless it is read-only.
        with suppress(sqlite3.Error), closing(self._connect_read_only()) as reader:
            reader.execute("PRAGMA user_version")
            self._connection.execute("PRAGMA wal_checkpoint")
            self._connection.close()
        self._connection.close()

    def _connect_read_only(self) -> sqlite3.Connection:
        return sqlite3.connect(f"{self.path.absolute().as_uri()}?mode=ro", uri=True)

    def _refill_reserve(self) -> None:
        """Grow the database and its log if half of the reserve is used, and the disk has room."""
        with suppress(sqlite3.Error, OSError):
            (free_pages,) = self._connection.execute("PRAGMA freelist_count").fetchone()
            is_used = free_pages * _PAGE_BYTES < RESERVE_BYTES // 2
            if is_used and shutil.disk_usage(self.path).free > 4 * RESERVE_BYTES:
                self._connection.executescript(
                    f"CREATE TABLE IF NOT EXISTS reserve AS SELECT zeroblob({RESERVE_BYTES});"
                    "DROP TABLE reserve; PRAGMA wal_checkpoint"
                )

    def _check_format(self) -> None:
        (version,) = self._connection.execute("PRAGMA user_version").fetchone()
        if version > FORMAT:
            raise DatabaseError(
                f"A newer swarmd has written {self.path} (format {version}). Install that "
                "version again."
            )

    def _wrap_error(self, error: sqlite3.Error | OSError) -> DatabaseError:
        if isinstance(error, OSError):
            reason, advice = str(error.strerror), "Check its folder."
        else:
            # The low byte of SQLite's extended result code is the primary error code.
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            reason, advice = str(error), self._recovery_hint(code)
        if self._disk_is_full(error):
            reason, advice = "the disk is full", "Free some space."
        return DatabaseError(f"cannot use the agent's database {self.path} ({reason}). {advice}")

    def _recovery_hint(self, code: int) -> str:
        if code in _DAMAGED:
            return "Move the file away and start swarmd again. It finds its running tasks again."
        if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            return "Another process uses it. Stop that process."
        return "Check the disk, and the permissions of the file."

    def _disk_is_full(self, error: sqlite3.Error | OSError) -> bool:
        if isinstance(error, OSError):
            return is_no_space(error)
        if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL:
            return True
        # SQLite reports a plain I/O error when there is no space for its shared-memory file.
        folder = next(path for path in self.path.parents if path.exists())
        return os.statvfs(folder).f_bavail == 0
