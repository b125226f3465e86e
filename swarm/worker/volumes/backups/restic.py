"""Runs restic on one repository, in the sandbox. It needs restic 0.14 or later.

See docs/design/backups.md.
"""

from __future__ import annotations

import asyncio
import errno
import json
import re
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from swarm import api
from swarm.model.calls.rejections import ErrorKind
from swarm.model.limits import LISTED_BACKUPS_MAX
from swarm.model.messages import copy_with
from swarm.model.volumes import clean_path, is_inside
from swarm.worker.volumes.backups import s3
from swarm.worker.volumes.backups.tags import (
    BACKUP_ID,
    FOLDERS,
    REPAIRED_TAG,
    VOLUMES,
    StoredBackup,
    add_sizes,
    is_nested,
    list_tags,
    parse_backup,
    parse_backups,
    series_tag,
    stored_path,
    time_tag,
)
from swarm.worker.volumes.copying.passes import VolumeSize
from swarm.worker.volumes.copying.pipe import Pipes
from swarm.worker.volumes.outcome import ReportProgress, StepFailed
from swarm.worker.volumes.programs import find_program
from swarm.worker.volumes.sandbox import Ended, OnLine, Sandbox, Write, printable, python_command
from swarm.worker.volumes.sandboxed import archives
from swarm.worker.volumes.stalls import Stalled

# The names of the pipes to a "node:" target. The second may use a part of the disk's reserve.
PIPE, PRUNING_PIPE = "sftp", "sftp-pruning"
_RESTIC, _CACHE, _TARGET = "/.swarm/restic", "/.swarm/cache", archives.TARGET
_SFTP_REPOSITORY, _LOCAL_REPOSITORY = "sftp:node:/repository", "/.swarm/repository"
_EXIT_INCOMPLETE = 3
# restic calls a lock stale if it has this hostname and its process is gone. Each sandbox counts
# PIDs from 1. So a command runs with PID 3, and `unlock` runs where PID 3 has already ended.
# `repair packs` writes copies into its current folder.
_AS_PID_3 = ("sh", "-c", '[ ! -d "$TMPDIR" ] || cd "$TMPDIR"; "$@"; exit', "sh", _RESTIC)
_AFTER_PID_3 = ("sh", "-c", '(:); exec "$@"', "sh", _RESTIC)
# `unlock` thus removes every lock of this node, also that of a running command. So the commands
# that lock a repository take turns. The key has no target, because two may have one location.
_turn_by_repository = WeakValueDictionary[str, asyncio.Lock]()

_GLOB_CHARACTER = re.compile(r"[*?[\\]")
# These are the words of restic, of its libraries, and of the common S3 servers.
_RETRY = re.compile(r"(\w+\(.*?\)) returned error, retrying after \S+ (.*)")
_PACK_RETRY = re.compile(r"Load\(<data/([0-9a-f]+)>.* returned error, retrying")
_MISSING = re.compile(
    "config file.*((specified key|specified bucket|file) does not exist|no such file)"
    "|repository does not exist"
)
_NO_BACKUP = re.compile(
    'no matching ID found for prefix "([0-9a-f]{8})'
    "|failed to load snapshot ([0-9a-f]{8}).*(?:does not exist|no such file)"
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
_NOT_RESTORED = re.compile(f"^ignoring error for ({re.escape(_TARGET)})?")
_DAMAGED = re.compile("repository contains errors|LoadIndex returned errors")
_DAMAGED_PACKS = re.compile(
    "^restic repair packs .*|(^pack|Pack ID does not match, want) [0-9a-f]+"
)
_VERSION = re.compile(rb"restic (\d+)\.(\d+)")

_T = TypeVar("_T")


class MissingRepository(StepFailed):
    pass


class WrongPassword(StepFailed):
    pass


class TargetFull(StepFailed):
    pass


class RepositoryDamaged(StepFailed):
    # The files below the repository's folder `data` that a check has complained about.
    pack_ids: Sequence[str] = ()


class KeysRefused(StepFailed):
    def __init__(self, finding: str, advice: str) -> None:
        super().__init__(f"{finding} {advice}")
        self.finding = finding


class Restic:
    """One repository. All methods raise StepFailed, and can be cancelled and repeated.

    `pipes` lead to the node of a "node:" target. The node's id marks its locks. restic
    keeps encrypted files below the folder `cache`, which `upload` and `check` need.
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
        self.name = f"{repository.target_name}/{repository.name}"
        self._turn = _turn_by_repository.setdefault(repository.name, asyncio.Lock())

    @property
    def password(self) -> str:
        return self._repository.password

    @property
    def key_hint(self) -> str:
        return self._repository.key_hint

    def with_password(self, password: str, key_hint: str = "") -> Restic:
        """Return the same repository, opened with another password."""
        repository = copy_with(self._repository, password=password, key_hint=key_hint)
        cache = self._cache and self._cache.parent
        return Restic(repository, self._pipes, self._node_id, cache, self._folder)

    async def create(self) -> None:
        await self._run("init")

    async def add_password(self, new: str) -> None:
        await self._run("key", "add", stdin=f"{new}\n".encode())

    async def list_keys(self) -> list[str]:
        """Return the ids of the key files. Fail if the target or the password doesn't work."""
        lines: list[bytes] = []
        await self._run("list", "keys", "--no-lock", on_output=lines.append)
        return BACKUP_ID.findall(b"".join(lines).decode(errors="replace"))

    async def identify_key(self) -> tuple[str, list[str]]:
        """Return the id of the password's key file, and those of the others. They may be short.

        restic 0.14 writes a lock for this, even with --no-lock.
        """
        keys = await self._read_json(json.loads, "key", "list", "--json")
        own = next((key["id"] for key in keys if key["current"]), "")
        return own, [key["id"] for key in keys if not key["current"]]

    async def read_backups(self, *, create: bool = False) -> list[api.VolumeBackup]:
        """Return the backups, oldest first. A missing repository has none."""
        try:
            found = await self.list_stored()
        except MissingRepository:
            if create:
                await self.create()
            return []
        return [stored.backup for stored in found[-LISTED_BACKUPS_MAX:]]

    async def forget(self, backup_ids: Sequence[str]) -> None:
        """Delete backups and their data. A backup that is already gone is no error."""
        await self._delete_backups([*filter(BACKUP_ID.fullmatch, backup_ids)])

    async def find_backup(self, backup_id: str) -> StoredBackup:
        for stored in await self.list_stored(backup_id):
            if stored.backup.id.startswith(backup_id):
                return stored
        raise self._describe_missing(backup_id)

    def _describe_missing(self, backup_id: str) -> StepFailed:
        return StepFailed(f"Repository {self.name} has no backup {backup_id[:8]}.")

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
        total_bytes = add_sizes(size_by_volume)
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

        tags = list_tags(backup, size_by_volume)
        taken_at = datetime.fromtimestamp(backup.taken_at_ns / 1e9, UTC)
        folders = {stored_path(name): folder for name, folder in folder_by_volume.items()}
        # A folder that lies in another one is stored once, and only its tag names it.
        folders = {path: one for path, one in folders.items() if not is_nested(path, folders)}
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
        written = {
            "id": await asyncio.to_thread(self._complete_id, ids[0]),
            "time": taken_at.isoformat(),
            "hostname": backup.hostname,
            "paths": [*folders],
            "tags": tags,
        }
        return (parse_backup(written) or await self.find_backup(ids[0])).backup

    def _complete_id(self, printed: str) -> str:
        """Return a new snapshot's id from the cache, because restic 0.14 prints only 8 digits."""
        cached = self._cache.glob("*/snapshots/*/*") if self._cache else ()
        return next((path.name for path in cached if path.name.startswith(printed)), printed)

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
        if selection := _select_expired(newest, keep):
            await self._delete_backups(selection)

    async def free_space(self, newest: api.VolumeBackup | None, keep: Mapping[str, int]) -> None:
        """Do what `expire` does on a full target, and delete what failed uploads have left."""
        await self._prune_full_target(_select_expired(newest, keep) if newest else [])

    async def _delete_backups(self, selection: Sequence[str]) -> None:
        if self._cache:
            with suppress(TargetFull):
                await self._run("forget", "--prune", *selection)
                return
        await self._prune_full_target(selection)

    async def _prune_full_target(self, selection: Sequence[str]) -> None:
        run = partial(self._run, pipe=PRUNING_PIPE)
        if selection:
            await run("forget", *selection)
        # Without repacking, restic writes only its lock and a new index.
        await run("prune", "--max-repack-size=0")
        if not self._cache:  # Repacking needs temporary files.
            return
        try:
            await run("prune")
        except TargetFull:
            await run("prune", "--max-repack-size=0")

    async def check(self, read_percent: int = 0) -> None:
        """Verify the structure and a random part of the data. Damage raises RepositoryDamaged."""
        pack_ids: set[str] = set()
        reading = [f"--read-data-subset={read_percent}%"] if read_percent else []

        def note_packs(line: bytes) -> None:
            text = line.decode(errors="replace")
            if found := _DAMAGED_PACKS.search(text):
                pack_ids.update(BACKUP_ID.findall(found[0]))
            # If a lost pack has held trees, restic asks for it until we give up.
            retry = _PACK_RETRY.search(text)
            if retry and any(key.startswith(retry[1]) for key in pack_ids):
                raise self._describe_damage()

        try:
            await self._run(
                "check", *(["--read-data"] if read_percent == 100 else reading), on_error=note_packs
            )
        except RepositoryDamaged as damage:
            damage.pack_ids = sorted(pack_ids)
            raise

    async def can_salvage(self) -> bool:
        """Return True if restic can repair packs and snapshots, as it can since 0.17."""
        lines: list[bytes] = []
        await Sandbox().run(["restic", "version"], on_output=lines.append)
        found = _VERSION.match(b"".join(lines))
        return bool(found) and (int(found[1]), int(found[2])) >= (0, 17)

    async def repair_index(self) -> None:
        """Make the index forget missing data, so that the next backup uploads that again."""
        # Later versions call this `repair index`, and still know the old name.
        await self._run("rebuild-index")

    async def salvage_packs(self, pack_ids: Sequence[str]) -> None:
        """Replace damaged packs with their readable parts."""
        await self._run("repair", "packs", *pack_ids)

    async def salvage_backups(self) -> None:
        """Replace each damaged backup with one that has its readable files, and says so."""
        # With --forget, restic wouldn't tag the new snapshots, and they would look complete.
        await self._run("repair", "snapshots")
        repaired = await self._read_json(
            json.loads, "snapshots", "--json", "--no-lock", f"--tag={REPAIRED_TAG}"
        )
        originals = {one.get("original", "") for one in repaired or ()}
        if ids := [one.backup.id for one in await self.list_stored() if one.backup.id in originals]:
            await self._run("forget", *ids)

    async def read_through(self, backup_id: str) -> None:
        """Read all files of one backup, and raise StepFailed if one is damaged."""

        async def discard(_: bytes) -> None:
            pass

        argv = [*_AS_PID_3, "dump", "--no-lock", backup_id, "/"]
        ended = await self._run_once(self._complete_sandbox(Sandbox()), argv, write=discard)
        if ended.exit_code:
            raise self._explain(ended.errors)

    async def restores_holes(self) -> bool:
        lines: list[bytes] = []
        await Sandbox().run(["restic", "restore", "--help"], on_output=lines.append)
        return any(b"--sparse" in line for line in lines)

    async def restore(
        self, backup_id: str, volumes: Iterable[str], target: Path, *, with_holes: bool
    ) -> None:
        """Write volumes of a backup to their stored paths below `target`. They can't be trusted."""
        patterns = (_GLOB_CHARACTER.sub(r"\\\g<0>", stored_path(name)) for name in volumes)
        if not BACKUP_ID.fullmatch(backup_id):
            raise self._describe_missing(backup_id)
        # Without a lock, neither a dead node's lock nor read-only keys can prevent a restore.
        await self._run(
            "restore", "--no-lock", f"--target={_TARGET}", *(["--sparse"] if with_holes else []),
            *(f"--include={pattern}" for pattern in patterns), backup_id,
            sandbox=Sandbox(writable={_TARGET: target}, fills=[target]),
        )  # fmt: skip

    async def unpack(self, backup_id: str, volume: str, target: Path) -> None:
        """Do what `restore` does for one volume, with holes in place of zeros."""
        sandbox = Sandbox(writable={_TARGET: target}, fills=[target])
        await self._run_archives("restore", backup_id, stored_path(volume), sandbox)

    async def dump(self, backup_id: str, volume: str, path: str, write: Write) -> None:
        """Write a path in a volume of a backup as a tar archive, with its last name at the top."""
        if not BACKUP_ID.fullmatch(backup_id):
            raise self._describe_missing(backup_id)
        inside = clean_path(stored_path(volume) + clean_path(path))
        await self._run_archives("dump", backup_id, inside, Sandbox(), write)

    async def _run_archives(
        self, command: str, backup_id: str, path: str, sandbox: Sandbox, write: Write | None = None
    ) -> None:
        argv = python_command(archives.__name__, command, backup_id, path, _RESTIC, "--no-lock")
        ended = await self._run_once(self._complete_sandbox(sandbox), argv, write=write)
        # `restic ls` succeeds with an empty list if the backup is gone.
        if any(map(_NO_BACKUP.search, ended.errors)) and ended.exit_code:
            raise self._describe_missing(backup_id)
        if archives.NO_SUCH_PATH in ended.errors:
            shown = path.removeprefix(f"{VOLUMES}/").removeprefix(FOLDERS)
            hint = " To list a folder, copy it to `-` and pipe that into `tar t`." if write else ""
            raise StepFailed(f"Backup {backup_id[:8]} has no file or folder {shown}.{hint}")
        if ended.exit_code:
            raise self._explain(ended.errors)

    async def list_stored(self, *ids: str) -> list[StoredBackup]:
        """Return these backups or all, oldest first. A missing repository is an error."""
        found = filter(None, await self.list_snapshots(*ids))
        return sorted(found, key=lambda stored: stored.backup.taken_at_ns)

    async def list_snapshots(self, *ids: str) -> list[StoredBackup | None]:
        """Return restic's snapshots, with None for each one that isn't a valid backup."""
        return await self._read_json(parse_backups, "snapshots", "--json", "--no-lock", *ids)

    async def _read_json(self, parse: Callable[[bytes], _T], *arguments: str) -> _T:
        """Run a command that prints a list, and parse that."""
        lines: list[bytes] = []

        def keep_list(line: bytes) -> None:
            if line.startswith((b"[", b"null")):
                lines[:] = [line]

        ended = await self._run(*arguments, on_output=keep_list)
        try:
            return await asyncio.to_thread(parse, lines[0])
        except (LookupError, ValueError, TypeError):
            raise self._explain(ended.errors or ["its list is invalid"]) from None

    async def _run(
        self,
        *arguments: str,
        sandbox: Sandbox | None = None,
        stdin: bytes = b"",
        on_output: OnLine = lambda _: None,
        on_error: OnLine = lambda _: None,
        allowed: int = 0,
        pipe: str = PIPE,
    ) -> Ended:
        """Run a command. Raise StepFailed unless its exit code is 0 or `allowed`."""
        sandbox = self._complete_sandbox(sandbox or Sandbox())
        run = partial(
            self._run_once, sandbox, stdin=stdin, on_output=on_output, on_error=on_error, pipe=pipe
        )
        async with nullcontext() if "--no-lock" in arguments else self._turn:
            ended = await run([*_AS_PID_3, *arguments])
            is_failed = ended.exit_code not in (0, allowed)
            if (
                is_failed
                and "--no-lock" not in arguments
                and any(map(_LOCKED.search, ended.errors))
            ):
                await run([*_AFTER_PID_3, "unlock"])
                ended = await run([*_AS_PID_3, *arguments])
        if ended.exit_code not in (0, allowed):
            raise self._explain(ended.errors)
        return ended

    def _complete_sandbox(self, sandbox: Sandbox) -> Sandbox:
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
                "RESTIC_PASSWORD": repository.password,
                "RESTIC_KEY_HINT": repository.key_hint,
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
        pipe: str = PIPE,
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
            what=f"restic's work on repository {self.name}",
        )  # fmt: skip
        if (pipes := self._pipes) is None:
            return await (
                run(argv) if self._folder else s3.while_reachable(self._repository, run(argv))
            )
        known_failures = pipes.failure_count
        try:
            ended = await run([*argv, f"--option={_quote_command(pipes.command(pipe))}"])
        except Stalled:
            raise
        except StepFailed:
            await self._wait_for_target(pipes, known_failures)  # It says why restic has failed.
            raise
        # Nothing may depend on this command before the other node has synced its disk.
        await self._wait_for_target(pipes, known_failures)
        return ended

    async def _wait_for_target(self, pipes: Pipes, known_failures: int) -> None:
        try:
            await pipes.wait(known_failures)
        except StepFailed as error:
            if error.kind == ErrorKind.DISK_FULL:
                raise self._describe_full(str(error).rstrip(".")) from None
            raise

    def _describe_damage(self) -> RepositoryDamaged:
        return RepositoryDamaged(f"Repository {self.name} is damaged.")

    def _describe_full(self, reason: str) -> TargetFull:
        return TargetFull(
            f"Backup target {self._repository.target_name} is full ({reason}). Free some space "
            "there, run `swarmctl backup prune`, or keep fewer backups with the label "
            "swarm.backup.keep."
        )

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
                f"The password of backup target {target} doesn't open repository {self.name}. "
                "Add the target again, with the password that the backups were made with."
            )
        if reason := quote(_LOCKED):
            return StepFailed(
                f"Another restic uses repository {self.name} ({reason}). Try again later. The "
                "lock of a restic that was killed ends after 30 minutes."
            )
        not_restored = _NOT_RESTORED.sub("", quote(_NOT_RESTORED))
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
            return MissingRepository(f"Repository {self.name} doesn't exist.")
        if reason := quote(_FULL):
            return self._describe_full(reason)
        if quote(_DAMAGED):
            return self._describe_damage()
        if unknown := next(filter(None, map(_NO_BACKUP.search, lines)), None):
            return self._describe_missing(unknown[1] or unknown[2])
        reason = quote(_FATAL) or quote(re.compile(re.escape(lines[-1])))
        reason += not_restored and f", such as {not_restored}"
        return StepFailed(f"restic has failed on repository {self.name}: {reason}.")


def _select_expired(newest: api.VolumeBackup, keep: Mapping[str, int]) -> list[str]:
    """Return the flags with which `forget` applies the rules to a series, or none without rules."""
    rules = [f"--keep-{rule}={count}" for rule, count in keep.items() if count]
    # A node with a wrong clock may have made backups that seem newer than this one.
    series = [f"--tag={series_tag(newest)}", "--group-by=", f"--keep-tag={time_tag(newest)}"]
    return rules and [*series, *rules]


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


def _parse_object(line: bytes) -> dict[str, Any]:
    """Return the JSON object in a line, or an empty one. restic also prints plain text."""
    # restic 0.14 begins a status line with a terminal's control sequence.
    with suppress(ValueError):
        return json.loads(line[line.index(b"{") :])
    return {}
