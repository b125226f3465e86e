"""Runs restic on one repository, in the sandbox. It needs restic 0.14 or later.

See docs/design/backups.md.
"""

from __future__ import annotations

import asyncio
import errno
import json
import re
import time
import urllib.parse
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from swarm import api
from swarm.model.limits import DATASET_VOLUMES_MAX, LISTED_BACKUPS_MAX
from swarm.model.volumes import clean_path, is_folder, is_inside
from swarm.worker.volumes.backups import s3
from swarm.worker.volumes.copying.passes import VolumeSize
from swarm.worker.volumes.copying.pipe import Pipes
from swarm.worker.volumes.outcome import ReportProgress, StepFailed
from swarm.worker.volumes.programs import find_program
from swarm.worker.volumes.sandbox import Ended, OnLine, Sandbox, Write, printable, python_command
from swarm.worker.volumes.sandboxed import archives

# A backup has each volume by its name in VOLUMES, and each folder by its path in FOLDERS.
VOLUMES, FOLDERS = "/volumes", "/folders"
_RESTIC, _CACHE, _TARGET = "/.swarm/restic", "/.swarm/cache", archives.TARGET
_SFTP_REPOSITORY, _LOCAL_REPOSITORY = "sftp:node:/repository", "/.swarm/repository"
_EXIT_INCOMPLETE = 3
_CHECKED_PART = "5%"
# restic calls a lock stale if it has this hostname and its process is gone. Each sandbox counts
# PIDs from 1. So a command runs with PID 3, and `unlock` runs where PID 3 has already ended.
_AS_PID_3 = ("sh", "-c", '"$@"; exit', "sh", _RESTIC)
_AFTER_PID_3 = ("sh", "-c", '(:); exec "$@"', "sh", _RESTIC)

_VOLUME_PATH = re.compile(rf"{VOLUMES}/([a-zA-Z0-9_][a-zA-Z0-9_.-]{{0,254}})")
_GLOB_CHARACTER = re.compile(r"[*?[\\]")
_BACKUP_ID = re.compile("[0-9a-f]{64}")
_SIZES = re.compile(r"(\d{1,18})/(\d{1,18})")
_NAME = re.compile("[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}")
_NUMBER = re.compile("[0-9]{1,18}")
_TEXT_LENGTH_MAX = 255
# These are the words of restic, of its libraries, and of the common S3 servers.
_RETRY = re.compile(r"(\w+\(.*?\)) returned error, retrying after \S+ (.*)")
_MISSING = re.compile(
    "config file.*((specified key|specified bucket|file) does not exist|no such file)"
    "|repository does not exist"
)
_WRONG_PASSWORD = re.compile("wrong password or no key found")
_LOCKED = re.compile("repository is already locked.*")
_FULL = re.compile(
    "no space left|quota|insufficient storage|storage ?full|minimum free|no (writable|free) volume",
    re.IGNORECASE,
)
_DENIED = re.compile("access denied|access key|signature|forbidden", re.IGNORECASE)
_CERTIFICATE = re.compile("x509: .*")
_URL_LOGIN = re.compile(r"//\S*@")
_FATAL = re.compile("Fatal: .*")


class StoredBackup(NamedTuple):
    backup: api.VolumeBackup
    size_by_volume: Mapping[str, VolumeSize]


class _MissingRepository(StepFailed):
    pass


class WrongPassword(StepFailed):
    pass


class KeysRefused(StepFailed):
    def __init__(self, finding: str, advice: str) -> None:
        super().__init__(f"{finding} {advice}")
        self.finding = finding


class Restic:
    """One repository. All methods raise StepFailed, and can be cancelled and repeated.

    `pipes` lead to the node of a "node:" target. The node's id marks its locks. restic
    keeps encrypted files below the folder `cache`, which `upload`, `expire` and `check` need.
    If the target is a `folder` of this machine, it can only be read.
    """

    def __init__(
        self,
        repository: api.Repository,
        pipes: Pipes | None,
        node_id: str,
        cache: Path | None = None,
        folder: Path | None = None,
    ) -> None:
        self._folder = folder
        self._repository = repository
        self._pipes = pipes
        self._node_id = node_id
        self._cache = cache / "restic" if cache else None
        self._name = f"{repository.target_name}/{repository.name}"

    async def prepare_repository(self, step: api.PrepareRepositoryStep) -> api.StepResult:
        """Make sure that the step's key opens the repository, as far as its use allows."""
        try:
            listed = await self._list_snapshots(password=step.key)
        except _MissingRepository:
            if step.use != api.REPOSITORY_USE_BACKUP:
                raise
            # The key comes first, because it proves that this repository is the owner's.
            await self._run("init", password=step.key)
            await self._add_password(self._repository.password, known=step.key)
            return api.StepResult(is_last_missing=bool(step.last_backup_id))
        except WrongPassword:
            return await self._admit_key(step)
        if step.use == api.REPOSITORY_USE_BACKUP:
            try:
                await self.check_access()
            except WrongPassword:
                if listed:
                    raise
                # The attempt that created the repository was interrupted.
                await self._add_password(self._repository.password, known=step.key)
        ids = {"", *(stored.backup.id for stored in listed if stored)}
        return api.StepResult(is_last_missing=step.last_backup_id not in ids)

    async def _admit_key(self, step: api.PrepareRepositoryStep) -> api.StepResult:
        """Add the step's key to a repository that it doesn't open, or refuse to."""
        if step.use == api.REPOSITORY_USE_RESTORE:
            await self._add_password(step.key, known=self._repository.password)
            return api.StepResult()
        if step.use == api.REPOSITORY_USE_BACKUP:
            error = (
                f"Repository {self._name} has another key than its owner. It may have "
                "been swapped, or was made with another target name or password. Put the right one "
                "back, or move this one away so that the next backup creates a new one."
            )
            return api.StepResult(error=error, is_last_missing=True)
        await self.check_access()
        raise StepFailed(
            f"Repository {self._name} has another key than its owner, so it may have been swapped. "
            "Put the right one back. If you have replaced it yourself, remove the target and add "
            "it again."
        )

    async def _add_password(self, new: str, *, known: str) -> None:
        await self._run("key", "add", password=known, stdin=f"{new}\n".encode())

    async def read_backups(self, *, create: bool = False) -> list[api.VolumeBackup]:
        """Return the backups, oldest first. A missing repository has none."""
        try:
            found = await self.list_stored()
        except _MissingRepository:
            if create:
                await self._run("init")
            return []
        return [stored.backup for stored in found[-LISTED_BACKUPS_MAX:]]

    async def forget(self, backup_ids: Sequence[str]) -> None:
        """Delete backups and their data. A backup that is already gone is no error."""
        await self._run("forget", "--prune", *filter(_BACKUP_ID.fullmatch, backup_ids))

    async def find_backup(self, backup_id: str) -> StoredBackup:
        for stored in await self.list_stored(backup_id):
            if stored.backup.id.startswith(backup_id):
                return stored
        raise StepFailed(f"Repository {self._name} has no backup {backup_id[:8]}.")

    async def check_access(self) -> None:
        """Fail now if the target is unreachable or the password is wrong."""
        await self._run("cat", "config", "--no-lock")

    async def upload(
        self,
        folder_by_volume: Mapping[str, Path],
        size_by_volume: Mapping[str, VolumeSize],
        backup: api.VolumeBackup,
        progress: ReportProgress,
        *,
        reading: str = "--force",
    ) -> api.VolumeBackup:
        """Back up the folders with the time, hostname, series and origin of `backup`.

        A file may be left out only if it has vanished, because tasks may be using the folders.
        `reading` is restic's flag for which files to read. By default it reads all, because their
        times miss writes through mmap.
        """
        total_bytes = _add_sizes(size_by_volume)
        ids: list[str] = []
        failures: list[dict[str, Any]] = []

        def read_status(line: bytes) -> None:
            status = _parse_object(line)
            if "snapshot_id" in status:
                ids.append(status["snapshot_id"])
            elif status.get("message_type") == "status":
                progress("uploading", min(status.get("bytes_done", 0), total_bytes), total_bytes)

        def read_failure(line: bytes) -> None:
            if "item" in (failure := _parse_object(line)):
                failures.append(failure)

        tags = [_series_tag(backup), _time_tag(backup), *_origin_tags(backup)]
        tags += (
            f"{_size_tag(name)}={size}/{used}" for name, (size, used) in size_by_volume.items()
        )
        if backup.cluster_id:
            tags += (f"cluster={backup.cluster_id}", f"target={backup.target_name}")
        taken_at = datetime.fromtimestamp(backup.taken_at_ns / 1e9, UTC)
        folders = {stored_path(name): folder for name, folder in folder_by_volume.items()}
        # A folder that lies in another one is stored once, and only its tag names it.
        folders = {path: one for path, one in folders.items() if not _is_nested(path, folders)}
        progress("uploading", 0, total_bytes)
        ended = await self._run(
            "backup", "--json", reading, f"--host={backup.hostname}", f"--tag={','.join(tags)}",
            f"--time={taken_at:%Y-%m-%d %H:%M:%S.%f}", *folders,
            sandbox=Sandbox(read_only=folders), on_output=read_status, on_error=read_failure,
            allowed=_EXIT_INCOMPLETE,
        )  # fmt: skip
        lacking = (one["item"] for one in failures if not _has_vanished(one, folders))
        unread = await asyncio.to_thread(next, lacking, "")
        if not ids or (ended.exit_code and (unread or not failures)):
            raise await self._discard_incomplete(ids, unread or "some files")
        return (await self.find_backup(ids[0])).backup

    async def _discard_incomplete(self, ids: Sequence[str], unread: str) -> StepFailed:
        text = (
            f"The backup is incomplete, because restic couldn't read {printable(unread.encode())}."
        )
        try:
            for backup_id in ids:
                await self._run("forget", backup_id)
        except StepFailed:
            text += f" Don't restore backup {ids[0][:8]}, which couldn't be deleted."
        return StepFailed(text)

    async def expire(self, newest: api.VolumeBackup, keep: Mapping[str, int]) -> None:
        """Delete the backups of the series of `newest` that no rule keeps, and their data."""
        if rules := [f"--keep-{rule}={count}" for rule, count in keep.items() if count]:
            # A node with a wrong clock may have made backups that seem newer than this one.
            await self._run(
                "forget", "--prune", f"--tag={_series_tag(newest)}", "--group-by=",
                f"--keep-tag={_time_tag(newest)}", *rules,
            )  # fmt: skip

    async def check(self, *, reads_all: bool = False) -> None:
        """Verify the repository's structure, and a random part of its data or all of it."""
        await self._run(
            "check", "--read-data" if reads_all else f"--read-data-subset={_CHECKED_PART}"
        )

    async def restores_holes(self) -> bool:
        lines: list[bytes] = []
        await Sandbox().run(["restic", "restore", "--help"], on_output=lines.append)
        return any(b"--sparse" in line for line in lines)

    async def restore(
        self, backup_id: str, volumes: Iterable[str], target: Path, *, with_holes: bool
    ) -> None:
        """Write volumes of a backup to their stored paths below `target`. They can't be trusted."""
        patterns = (_GLOB_CHARACTER.sub(r"\\\g<0>", stored_path(name)) for name in volumes)
        # Without a lock, neither a dead node's lock nor read-only keys can prevent a restore.
        await self._run(
            "restore", "--no-lock", f"--target={_TARGET}", *(["--sparse"] if with_holes else []),
            *(f"--include={pattern}" for pattern in patterns), backup_id,
            sandbox=Sandbox(writable={_TARGET: target}, fills=[target]),
        )  # fmt: skip

    async def unpack(self, backup_id: str, volume: str, folder: Path) -> None:
        """Write one volume of a backup into a folder, with holes in place of zeros."""
        sandbox = Sandbox(writable={_TARGET: folder}, fills=[folder])
        await self._run_archives("restore", backup_id, stored_path(volume), sandbox)

    async def dump(self, backup_id: str, volume: str, path: str, write: Write) -> None:
        """Write a path in a volume of a backup as a tar archive, with its last name at the top."""
        if not _BACKUP_ID.fullmatch(backup_id):
            raise StepFailed(f"Repository {self._name} has no backup {backup_id[:8]}.")
        inside = clean_path(stored_path(volume) + clean_path(path))
        await self._run_archives("dump", backup_id, inside, Sandbox(), write)

    async def _run_archives(
        self, command: str, backup_id: str, path: str, sandbox: Sandbox, write: Write | None = None
    ) -> None:
        argv = python_command(archives.__name__, command, backup_id, path, _RESTIC, "--no-lock")
        ended = await self._run_once(self._complete_sandbox(sandbox, ""), argv, write=write)
        if archives.NO_SUCH_PATH in ended.errors:
            shown = path.removeprefix(f"{VOLUMES}/").removeprefix(FOLDERS)
            hint = " To list a folder, copy it to `-` and pipe that into `tar t`." if write else ""
            raise StepFailed(f"Backup {backup_id[:8]} has no file or folder {shown}.{hint}")
        if ended.exit_code:
            raise self._explain(ended.errors)

    async def list_stored(self, *ids: str) -> list[StoredBackup]:
        """Return these backups or all, oldest first. A missing repository is an error."""
        found = filter(None, await self._list_snapshots(*ids))
        return sorted(found, key=lambda stored: stored.backup.taken_at_ns)

    async def _list_snapshots(self, *ids: str, password: str = "") -> list[StoredBackup | None]:
        """Return restic's snapshots, with None for each one that isn't a valid backup."""
        lines: list[bytes] = []

        def keep_list(line: bytes) -> None:
            if line.startswith((b"[", b"null")):
                lines[:] = [line]

        ended = await self._run(
            "snapshots", "--json", "--no-lock", *ids, password=password, on_output=keep_list
        )
        try:
            return await asyncio.to_thread(_parse_backups, lines[0])
        except (LookupError, ValueError, TypeError):
            raise self._explain(ended.errors or ["its list of backups is invalid"]) from None

    async def _run(
        self,
        *arguments: str,
        sandbox: Sandbox | None = None,
        password: str = "",
        stdin: bytes = b"",
        on_output: OnLine = lambda _: None,
        on_error: OnLine = lambda _: None,
        allowed: int = 0,
    ) -> Ended:
        """Run a command. Raise StepFailed unless its exit code is 0 or `allowed`."""
        sandbox = self._complete_sandbox(sandbox or Sandbox(), password)
        run = partial(self._run_once, sandbox, stdin=stdin, on_output=on_output, on_error=on_error)
        ended = await run([*_AS_PID_3, *arguments])
        if ended.exit_code not in (0, allowed) and any(map(_LOCKED.search, ended.errors)):
            await run([*_AFTER_PID_3, "unlock"])
            ended = await run([*_AS_PID_3, *arguments])
        if ended.exit_code not in (0, allowed):
            raise self._explain(ended.errors)
        return ended

    def _complete_sandbox(self, sandbox: Sandbox, password: str) -> Sandbox:
        repository, cache = self._repository, self._cache
        location = repository.s3_location.rstrip("/")
        certificates = s3.find_certificates() if location else {}
        if cache:
            cache.mkdir(exist_ok=True)
        return replace(
            sandbox,
            read_only={
                **sandbox.read_only,
                **certificates,
                **({_LOCAL_REPOSITORY: self._folder / repository.name} if self._folder else {}),
                **(self._pipes.read_only if self._pipes else {}),
                _RESTIC: Path(find_program("restic")),
            },
            writable={**sandbox.writable, **({_CACHE: cache} if cache else {})},
            fills=[*sandbox.fills, *([cache] if cache else [])],
            env={
                **{path.rpartition("/")[2]: path for path in certificates},
                **(s3.proxy_environment(repository) if location else {}),
                **repository.environment,
                "RESTIC_REPOSITORY": f"{location}/{repository.name}"
                if location
                else (_LOCAL_REPOSITORY if self._folder else _SFTP_REPOSITORY),
                "RESTIC_PASSWORD": password or repository.password,
                "RESTIC_CACHE_DIR": _CACHE,
                "RESTIC_PROGRESS_FPS": "1",
                "TMPDIR": _CACHE,
            },
            has_network=bool(location),
            hostname=f"swarm-{self._node_id}",
        )

    async def _run_once(
        self,
        sandbox: Sandbox,
        argv: list[str],
        *,
        stdin: bytes = b"",
        on_output: OnLine = lambda _: None,
        on_error: OnLine = lambda _: None,
        write: Write | None = None,
    ) -> Ended:
        first_failure_by_request: dict[str, float] = {}

        def limit_retries(line: bytes) -> None:
            """Give up on a request that restic would repeat for a quarter of an hour."""
            on_error(line)
            if retry := _RETRY.search(printable(line)):
                request, reason = retry.groups()
                now = time.monotonic()
                is_old = now - first_failure_by_request.setdefault(request, now) > s3.OUTAGE_S_MAX
                if is_old or any(words.search(reason) for words in (_FULL, _DENIED, _CERTIFICATE)):
                    raise self._explain([reason])

        argv = argv if self._cache else [*argv, "--no-cache"]
        run = partial(
            sandbox.run, stdin=stdin, on_output=on_output, on_error=limit_retries, write=write,
            what=f"restic's work on repository {self._name}",
        )  # fmt: skip
        if (pipes := self._pipes) is None:
            return await (
                run(argv) if self._folder else s3.while_reachable(self._repository, run(argv))
            )
        ended = await run([*argv, f"--option={_quote_command(pipes.command('sftp'))}"])
        # Nothing may depend on this command before the other node has synced its disk.
        await pipes.wait()
        return ended

    def _explain(self, errors: Sequence[str]) -> StepFailed:
        """Turn restic's last lines into an error for the user."""
        target = self._repository.target_name
        secrets = (self._repository.password, *self._repository.environment.values())
        lines = [_parse_object(line.encode()).get("message") or line for line in errors]

        def quote(pattern: re.Pattern[str]) -> str:
            text = next((printable(line.encode()) for line in lines if pattern.search(line)), "")
            text = _URL_LOGIN.sub("//***@", text)
            # A short value would also hide parts of ordinary words.
            for secret in (each for each in secrets if len(each) >= 8):
                text = text.replace(secret, "***")
            return text.removeprefix("Fatal: ").rstrip(".")

        if quote(_WRONG_PASSWORD):
            return WrongPassword(
                f"The password of backup target {target} doesn't open repository {self._name}. "
                "Add the target again, with the password that the backups were made with."
            )
        if reason := quote(_LOCKED):
            return StepFailed(
                f"Another restic uses repository {self._name} ({reason}). Try again later. The "
                "lock of a restic that was killed ends after 30 minutes."
            )
        # Other lines name the files of a volume, and these names can have any words.
        lines = [line for line in lines if not re.search(f"({VOLUMES}|{FOLDERS})/", line)] or lines
        if reason := quote(_CERTIFICATE):
            return StepFailed(
                f"The certificate of backup target {target} isn't valid "
                f"({reason.partition('x509: ')[2]}). If it is from your own CA, add that to each "
                "node's certificates, or set SSL_CERT_FILE for swarmd."
            )
        if reason := quote(_DENIED):
            return KeysRefused(
                f"Backup target {target} refuses access ({reason}).",
                "Check the rights of its keys, or replace them with `swarmctl backup target update "
                f"--env-file FILE {target}`.",
            )
        if quote(_MISSING):
            return _MissingRepository(f"Repository {self._name} doesn't exist.")
        if reason := quote(_FULL):
            return StepFailed(
                f"Backup target {target} is full ({reason}). Free some space there, or keep fewer "
                "backups with the label swarm.backup.keep."
            )
        reason = quote(_FATAL) or quote(re.compile(re.escape(lines[-1])))
        return StepFailed(f"restic has failed on repository {self._name}: {reason}.")


def stored_path(name: str) -> str:
    """Return the path that a volume or folder has in a backup."""
    return f"{FOLDERS}{name}" if is_folder(name) else f"{VOLUMES}/{name}"


def _parse_stored_path(path: str) -> str:
    """Return the name of the volume or folder at a path of a backup, or "" if it is invalid."""
    if volume := _VOLUME_PATH.fullmatch(path):
        return volume[1]
    name = path.removeprefix(FOLDERS)
    is_clean = name == clean_path(name) != "/" and name.isprintable()
    return name if name != path and is_clean and len(name) <= _TEXT_LENGTH_MAX else ""


def _size_tag(name: str) -> str:
    return f"bytes.{urllib.parse.quote(name)}"


def _quote_command(argv: Sequence[str]) -> str:
    """Return restic's option for the command that reaches an SFTP server.

    restic reads the option as CSV, in which "" stands for a quote. Then it splits the words.
    """
    words = " ".join(f'""{word}""' for word in argv)
    return f'"sftp.command={words}"'


def _has_vanished(failure: Mapping[str, Any], folder_by_path: Mapping[str, Path]) -> bool:
    """Return True if restic couldn't read a file only because it was deleted."""
    error: dict[str, Any] = failure.get("error") or {}
    if error:
        message = error.get("message", "")
        return error.get("Err") == errno.ENOENT or message.endswith("no such file or directory")
    # restic 0.14 gives no reason for some errors. It also garbles names that aren't UTF-8.
    path: str = failure["item"]
    top = next((top for top in folder_by_path if is_inside(path, top)), "")
    try:
        (folder_by_path[top] / path.removeprefix(top).lstrip("/")).lstat()
    except (OSError, KeyError) as reason:
        return isinstance(reason, FileNotFoundError) and "\ufffd" not in path
    return False


def _is_nested(path: str, paths: Iterable[str]) -> bool:
    return any(path != other and is_inside(path, other) for other in paths)


def _add_sizes(size_by_volume: Mapping[str, VolumeSize]) -> int:
    outer = (name for name in size_by_volume if not _is_nested(name, size_by_volume))
    return sum(size_by_volume[name].size_bytes for name in outer)


def _series_tag(backup: api.VolumeBackup) -> str:
    return f"series={backup.series}"


def _origin_tags(backup: api.VolumeBackup) -> list[str]:
    owner = backup.owner
    value_by_tag = {
        "dataset": backup.dataset_id,
        "stack" if owner.is_stack else "service": owner.name,
        "replica": owner.service,
        "slot": owner.slot,
        "release": backup.release,
    }
    return [f"{tag}={value}" for tag, value in value_by_tag.items() if value]


def _parse_origin(value_by_tag: Mapping[str, str]) -> api.VolumeBackup:
    """Return what `_origin_tags` has written. An invalid value counts as missing."""
    names = {tag: value for tag, value in value_by_tag.items() if _NAME.fullmatch(value)}
    numbers = {tag: int(value) for tag, value in value_by_tag.items() if _NUMBER.fullmatch(value)}
    backup = api.VolumeBackup(
        dataset_id=names.get("dataset", ""), release=numbers.get("release", 0)
    )
    if name := names.get("stack") or names.get("service"):
        backup.owner.name, backup.owner.is_stack = name, "stack" in names
        if "replica" in names:
            backup.owner.service, backup.owner.slot = names["replica"], numbers.get("slot", 0)
    return backup


def _time_tag(backup: api.VolumeBackup) -> str:
    return f"time={backup.taken_at_ns // 1_000_000_000}"


def _parse_object(line: bytes) -> dict[str, Any]:
    """Return the JSON object in a line, or an empty one. restic also prints plain text."""
    # restic 0.14 begins a status line with a terminal's control sequence.
    with suppress(ValueError):
        return json.loads(line[line.index(b"{") :])
    return {}


def _parse_backups(listed: bytes) -> list[StoredBackup | None]:
    return [*map(_parse_backup, json.loads(listed) or ())]


def _parse_backup(shown: dict[str, Any]) -> StoredBackup | None:
    """Return None for a snapshot of restic that is invalid or holds no volumes."""
    tags: list[str] = shown.get("tags") or []
    value_by_tag = {name: value for name, _, value in (tag.partition("=") for tag in tags)}
    size_by_volume: dict[str, VolumeSize] = {}
    names = [*filter(None, map(_parse_stored_path, shown.get("paths") or ()))]
    if len(names) > DATASET_VOLUMES_MAX or len(tags) > 2 * DATASET_VOLUMES_MAX:
        return None
    tagged = (FOLDERS + urllib.parse.unquote(tag.removeprefix("bytes.")) for tag in value_by_tag)
    for name in (
        *names,
        *(one for one in map(_parse_stored_path, tagged) if _is_nested(one, names)),
    ):
        sizes = _SIZES.fullmatch(value_by_tag.get(_size_tag(name), ""))
        size_by_volume[name] = VolumeSize(*map(int, sizes.groups() if sizes else ()))
    series = value_by_tag.get("series", "")
    try:
        backup = api.VolumeBackup(
            id=shown["id"],
            taken_at_ns=round(datetime.fromisoformat(shown["time"]).timestamp() * 1e6) * 1000,
            volumes=sorted(size_by_volume),
            size_bytes=_add_sizes(size_by_volume),
            series=printable(series.encode())[:_TEXT_LENGTH_MAX],
            hostname=printable(shown.get("hostname", "").encode())[:_TEXT_LENGTH_MAX],
            cluster_id=printable(value_by_tag.get("cluster", "").encode())[:_TEXT_LENGTH_MAX],
            target_name=printable(value_by_tag.get("target", "").encode())[:_TEXT_LENGTH_MAX],
        )
    except ValueError:
        return None
    backup.MergeFrom(_parse_origin(value_by_tag))
    is_valid = size_by_volume and _BACKUP_ID.fullmatch(backup.id)
    return StoredBackup(backup, size_by_volume) if is_valid else None
