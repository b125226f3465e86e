"""The agent's steps for backups when things go wrong, with real restic and without a cluster."""

# ruff: noqa: ASYNC110, ASYNC220, ASYNC221 - nothing else needs the event loop meanwhile

from __future__ import annotations

import asyncio
import base64
import mmap
import os
import secrets
import signal
import ssl
import subprocess
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, closing, nullcontext, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarm import api
from swarm.model.messages import copy_with
from swarm.worker.drivers.process.runtime import ProcessRuntime
from swarm.worker.volumes import stalls
from swarm.worker.volumes.backups.restic import Restic
from swarm.worker.volumes.copying.passes import VolumeSize
from swarm.worker.volumes.outcome import StepFailed
from tests.support.agent.runtimes import make_run
from tests.support.linux.disks import mount_image, mount_tmpfs
from tests.support.needs import TRANSFERS, needs
from tests.support.volumes.odd_files import MIB, describe_tree, odd_files
from tests.support.volumes.repository import PASSWORD, Steps, serve_repository
from tests.support.volumes.s3 import S3, SECRET_KEY, serve_s3
from tests.support.waiting import until

pytestmark = needs(*TRANSFERS)


@pytest.fixture
async def steps(tmp_path: Path) -> AsyncIterator[Steps]:
    async with serve_repository(tmp_path) as steps:
        await steps.prepare()
        yield steps


@pytest.fixture
def volumes(tmp_path: Path) -> dict[str, Path]:
    (tmp_path / "volume").mkdir()
    (tmp_path / "volume/file").write_bytes(os.urandom(MIB))
    return {"data": tmp_path / "volume"}


@pytest.fixture
def s3(tmp_path: Path) -> Iterator[S3]:
    """Serve S3 on an address of the loopback interface that no other test uses."""
    address = f"127.36.{secrets.randbelow(250)}.{1 + secrets.randbelow(250)}"
    machine = SimpleNamespace(address=address, entered=nullcontext, run=subprocess.getoutput)
    lab: Any = SimpleNamespace(outside=machine)
    (tmp_path / "s3").mkdir()
    with serve_s3(lab, tmp_path / "s3") as s3:
        yield s3


def steps_for(location: str, folder: Path, secret: str = SECRET_KEY) -> Steps:
    keys = {"AWS_ACCESS_KEY_ID": "swarm", "AWS_SECRET_ACCESS_KEY": secret}
    folder.mkdir()
    repository = api.Repository(
        target_name="offsite", name="db", s3_location=location, environment=keys
    )
    return Steps(folder, repository, None)


async def list_ids(steps: Steps) -> list[str]:
    return [backup.id for backup in await steps.open_restic().read_backups()]


async def wait_for(condition: Callable[[], object]) -> None:
    await asyncio.to_thread(until, condition)


async def test_repository_is_created_once_and_needs_its_password(tmp_path: Path):
    async with serve_repository(tmp_path) as steps:
        assert await steps.open_restic(PASSWORD).read_backups() == []
        assert not [*(tmp_path / "repository").iterdir()]
        await steps.open_restic(PASSWORD).read_backups(create=True)
        with pytest.raises(StepFailed, match="password of backup target offsite doesn't open"):
            await steps.open_restic("another-password").read_backups(create=True)
        refused = await steps.prepare("another-password", key="other")
        assert "made with another target name or password" in refused.error
        for _ in range(2):
            await steps.prepare(use=api.REPOSITORY_USE_RESTORE)
    assert len([*(tmp_path / "repository/keys").iterdir()]) == 2


@pytest.fixture
def commands(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record the command of each run of restic."""
    run, recorded = Restic._run, list[str]()

    async def record(restic: Restic, *arguments: str, **options: Any) -> Any:
        recorded.append(arguments[0])
        return await run(restic, *arguments, **options)

    monkeypatch.setattr(Restic, "_run", record)
    return recorded


async def test_steps_run_restic_no_more_than_needed(
    steps: Steps, volumes: dict[str, Path], commands: list[str]
):
    keep = {"daily": 1}
    first = await steps.back_up(volumes, keep=keep, max_pause_ns=0, is_repository_new=True)
    assert (commands, first.checked) == (["backup"], True)
    backup = (await steps.back_up(volumes, keep=keep)).backup
    await steps.download(backup, "data", steps.folder / "staging")
    assert commands == ["backup", "check", "backup", "forget", "restore"]
    assert await steps.open_restic().read_backups() == [backup]


async def test_hints_are_kept_while_their_files_exist(steps: Steps, commands: list[str]):
    async def prepare(hints: api.KeyIds, password: str = PASSWORD) -> api.KeyIds:
        commands.clear()
        return (await steps.prepare(password, hints.of_password, key_hint=hints.of_key)).key_ids

    ids = await prepare(api.KeyIds())
    assert (await prepare(ids), sorted(commands)) == (ids, ["list", "snapshots"])
    (file := steps.folder / "password").write_text("third")
    steps.run_plain_restic("key", "add", "--new-password-file", file)
    assert await prepare(api.KeyIds(of_password="0" * 8, of_key=ids.of_key)) == ids
    (of_password,) = (steps.folder / "repository/keys").glob(f"{ids.of_password}*")
    await steps.open_restic().upload({"data": file}, {}, api.VolumeBackup(), lambda *_: None)
    of_password.unlink()
    with pytest.raises(StepFailed, match="password of backup target offsite doesn't open"):
        await prepare(ids)


async def test_download_refuses_a_missing_or_swapped_backup(steps: Steps, volumes: dict[str, Path]):
    backup, staging = (await steps.back_up(volumes)).backup, steps.folder / "staging"
    with pytest.raises(StepFailed, match="offsite/db has no backup aaaaaaaa"):
        await steps.download(copy_with(backup, id="a" * 64), "data", staging)
    of_key, _ = await steps.open_restic().identify_key()
    steps.run_plain_restic("key", "remove", of_key)
    with pytest.raises(StepFailed, match="may have been swapped"):
        await steps.download(backup, "data", staging)


async def test_no_command_runs_for_a_backup_that_cannot_be_uploaded(
    tmp_path: Path, volumes: dict[str, Path]
):
    commands = [{"service_name": "db", "task_id": "t", "before": "true"}]
    async with serve_repository(tmp_path) as steps:
        for is_new in (False, True):
            with pytest.raises(StepFailed, match="doesn't exist"):
                await steps.back_up(volumes, commands=commands, is_repository_new=is_new)
    assert set(steps.activities) == {"checking the backups"}


@pytest.mark.parametrize("lose", [Path.unlink, lambda pack: os.truncate(pack, 0)])
async def test_backup_is_whole_after_trees_were_lost(
    steps: Steps, volumes: dict[str, Path], lose: Callable[[Path], None]
):
    await steps.back_up(volumes)
    for pack in (steps.folder / "repository").glob("data/*/*"):
        lose(pack)
    result = await steps.back_up(volumes)
    assert "damaged" in result.damage + result.warning
    await steps.download(result.backup, "data", steps.folder / "staging")
    assert describe_tree(steps.folder / "staging") == describe_tree(volumes["data"])


async def test_only_older_backups_of_the_series_expire(steps: Steps, volumes: dict[str, Path]):
    other = await steps.back_up(volumes, series="other")
    await steps.back_up(volumes)
    tomorrow = api.VolumeBackup(series="one", taken_at_ns=time.time_ns() + 86_400 * 10**9)
    future = await steps.open_restic().upload(volumes, {}, tomorrow, lambda *_: None)
    last = await steps.back_up(volumes, keep={"last": 1}, check=True)
    assert (last.warning, last.checked) == ("", True)
    assert await list_ids(steps) == [other.backup.id, last.backup.id, future.id]


async def test_incomplete_backup_fails_and_is_deleted(steps: Steps, volumes: dict[str, Path]):
    # restic can't open a path that is longer than PATH_MAX.
    script = f"for i in $(seq 25); do mkdir {'x' * 200}; cd -P {'x' * 200}; done 2>/dev/null"
    subprocess.run(["bash", "-c", script], cwd=volumes["data"], check=True)
    backup = api.VolumeBackup(series="one", taken_at_ns=time.time_ns())
    with pytest.raises(StepFailed, match="backup is incomplete"):
        await steps.open_restic().upload(volumes, {"data": VolumeSize()}, backup, lambda *_: None)
    assert await list_ids(steps) == []


async def test_live_read_succeeds_while_files_vanish(steps: Steps, volumes: dict[str, Path]):
    script = "for i in $(seq 99999); do mkdir $i; touch $i/{1..200}; rm -r $i; done"
    with subprocess.Popen(["bash", "-c", script], cwd=volumes["data"]) as writer:
        try:
            for _ in range(3):
                await steps.back_up(volumes, max_pause_ns=0)
        finally:
            writer.kill()
    assert len(await list_ids(steps)) == 3


async def test_live_read_skips_only_unchanged_files(steps: Steps, monkeypatch: pytest.MonkeyPatch):
    run, reads_all = Restic._run, list[bool]()

    async def run_and_write(restic: Restic, *arguments: str, **options: Any) -> Any:
        is_upload, is_second = arguments[0] == "backup", len(reads_all) == 1
        if is_upload:
            reads_all.append("--force" in arguments)
        if is_upload and is_second:
            mapped[0] += 1
        ended = await run(restic, *arguments, **options)
        if is_upload and is_second:
            mapped[0] += 1  # The page is dirty already, so the ctime stays as restic has seen it.
        return ended

    async def back_up() -> None:
        backup = (await steps.back_up({"data": volume}, max_pause_ns=0)).backup
        await steps.download(backup, "data", steps.folder / "staging")
        assert (steps.folder / "staging/mapped").read_bytes() == mapped[:] or len(reads_all) == 2

    monkeypatch.setattr(Restic, "_run", run_and_write)
    with mount_image(steps.folder / "disk", "ext4") as volume:
        (volume / "mapped").write_bytes(bytes(4096))
        with (volume / "mapped").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
            mapped[0] += 1
            await asyncio.sleep(2.1)  # A ctime is trusted only once it is 2 s old.
            for _ in range(3):
                await back_up()
            mapped[0] += 1
            await back_up()
    assert reads_all == [True, False, True, False]


async def test_own_stale_lock_is_removed_and_no_other(steps: Steps, volumes: dict[str, Path]):
    locks = steps.folder / "repository/locks"

    async def leave_lock(node_id: str) -> None:
        while not [*locks.glob("?" * 64)]:
            checking = asyncio.create_task(steps.open_restic(node_id=node_id).check())
            while not checking.done() and not [*locks.glob("?" * 64)]:
                await asyncio.sleep(0.001)
            checking.cancel()
            await asyncio.wait([checking])

    await leave_lock("n1")
    result = await steps.back_up(volumes, keep={"last": 1})
    assert result.warning == ""
    await leave_lock("n2")
    with pytest.raises(StepFailed, match="Another restic uses repository offsite/db"):
        await steps.back_up(volumes)
    await steps.prepare()
    await steps.download(result.backup, "data", steps.folder / "staging")


async def test_download_checks_room_and_can_be_repeated(steps: Steps, volumes: dict[str, Path]):
    (large := steps.folder / "large").mkdir()
    (large / "file").write_bytes(b"a" * 30 * MIB)
    backup = (await steps.back_up(volumes | {"large": large}, max_pause_ns=0)).backup
    with mount_tmpfs(steps.folder / "disk", "20m") as disk:
        with pytest.raises(StepFailed, match=r"needs 31.*MB, but the node's disk has room"):
            await steps.download(backup, "large", disk / "staging")
        with pytest.raises(StepFailed, match="doesn't have volume other"):
            await steps.download(backup, "other", disk / "staging")
        for _ in range(2):
            await steps.download(backup, "data", disk / "staging")
            assert describe_tree(disk / "staging") == describe_tree(volumes["data"])
            (disk / "staging/leftover").touch()
        assert [path.name for path in disk.iterdir()] == ["staging"]


async def test_sparse_file_is_restored_on_a_small_disk(steps: Steps):
    with mount_tmpfs(steps.folder / "disk", "20m") as disk:
        (volume := disk / "volume").mkdir(mode=0o750)
        (volume / "link").symlink_to("map")
        with (volume / "map").open("wb") as file:
            file.write(b"rows")
            file.truncate(100 * MIB)
        os.chown(volume, 70, 71)
        for path in (volume, *volume.iterdir()):
            os.utime(path, (0, 10**9), follow_symlinks=False)
        backup = (await steps.back_up({"data": volume})).backup
        warning = await steps.download(backup, "data", disk / "staging")
        assert bool(warning) != await steps.open_restic().restores_holes()
        assert describe_tree(disk / "staging") == describe_tree(volume)


async def test_tags_name_the_origin_unless_they_are_forged(steps: Steps, volumes: dict[str, Path]):
    owner = api.DatasetOwner(name="shop", is_stack=True, service="shop_db", slot=2)
    origin = api.VolumeBackup(series="one", dataset_id="d1", owner=owner, release=7)
    backup = (await steps.back_up(volumes, backup=origin)).backup
    assert (backup.owner, backup.dataset_id, backup.release) == (owner, "d1", 7)
    forged = "stack=../x,dataset=a b,release=99999999999999999999,bytes./etc=1/1"
    steps.run_plain_restic("tag", "--set", forged)
    (backup,) = await steps.open_restic().read_backups()
    assert (backup.owner.name, backup.dataset_id, backup.release) == ("", "", 0)
    assert backup.volumes == ["data"]


async def test_forged_backup_cannot_make_a_link_the_volume(steps: Steps):
    forge = [
        *("bwrap", "--tmpfs", "/", "--symlink", "/etc", "/volumes/data", "--tmpfs", "/tmp"),
        *(word for path in ("/usr", "/lib", "/lib64") for word in ("--ro-bind-try", path, path)),
        *("--ro-bind", subprocess.getoutput("realpath $(command -v restic)"), "/restic"),
        *("--bind", steps.folder / "repository", "/repository"),
        *("/restic", "--no-cache", "-r", "/repository", "backup", "/volumes/data"),
    ]
    subprocess.run(forge, env=os.environ | {"RESTIC_PASSWORD": PASSWORD}, check=True)
    (backup,) = await steps.open_restic().read_backups()
    with pytest.raises(StepFailed, match="has no folder for volume data"):
        await steps.download(backup, "data", steps.folder / "staging")


async def test_commands_run_around_the_snapshot(steps: Steps, volumes: dict[str, Path]):
    def commands(before: str, after: str) -> list[dict[str, str]]:
        return [{"service_name": "db", "task_id": "t", "before": before, "after": after}]

    runtime, data = ProcessRuntime(steps.folder / "tasks"), volumes["data"]
    await runtime.prepare(make_run("t", "t", "none", command=("sleep", "1000")))
    await runtime.start("t")
    try:
        result = await steps.back_up(
            volumes, runtime, commands=commands(f"touch {data}/before", f"rm {data}/b*; [")
        )
        assert result.warning.startswith("The command in swarm.snapshot.after of db has failed")
        assert not (data / "before").exists()
        await steps.download(result.backup, "data", steps.folder / "staging")
        assert (steps.folder / "staging/before").exists()

        after = f"touch {data}/after"
        with pytest.raises(StepFailed, match=r"before of db has failed \(exit code 7: no dump\)"):
            await steps.back_up(
                volumes, runtime, commands=commands("echo no dump >&2; exit 7", after)
            )
        (data / "after").unlink()

        before = f"touch {data}/waits; sleep 1000"
        running = asyncio.create_task(
            steps.back_up(volumes, runtime, commands=commands(before, after))
        )
        await wait_for((data / "waits").exists)
        running.cancel()
        await asyncio.wait([running])
        await wait_for((data / "after").exists)
        assert await list_ids(steps) == [result.backup.id]
    finally:
        await runtime.remove("t")
        await runtime.close()


async def test_full_target_says_so(tmp_path: Path):
    """This server lets every request for a file fail as MinIO does when its disk is full."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        status, body = "404 Not Found", ""
        if b"?location" in head:
            status, body = "200 OK", "<LocationConstraint></LocationConstraint>"
        elif b"list-type" in head or b"delimiter" in head:
            status, body = "200 OK", "<ListBucketResult></ListBucketResult>"
        elif head.startswith(b"HEAD /bucket/ "):
            status = "200 OK"
        elif head.startswith(b"PUT"):
            status = "507 Insufficient Storage"
            body = "<Error><Message>Storage backend has reached its minimum free drive threshold."
            body += "</Message></Error>"
        writer.write(f"HTTP/1.0 {status}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        await reader.read()
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(StepFailed, match="Backup target offsite is full"):
            await steps_for(f"s3:http://127.0.0.1:{port}/bucket", tmp_path / "steps").prepare()


async def test_failed_restore_names_a_file_and_the_reason(steps, volumes, tmp_path: Path):
    backup = (await steps.back_up(volumes)).backup
    (tmp_path / "target/volumes/data/file/obstacle").mkdir(parents=True)
    with pytest.raises(StepFailed, match=r"such as /volumes/data/file: .*is a directory"):
        await steps.open_restic().restore(backup.id, volumes, tmp_path / "target", with_holes=False)


async def test_s3_keeps_odd_files_and_refuses_wrong_keys(s3: S3, tmp_path: Path):
    steps = steps_for(s3.location, tmp_path / "steps")
    (volume := tmp_path / "volume").mkdir()
    with odd_files(volume):
        await steps.prepare()
        result = await steps.back_up({"data": volume}, keep={"daily": 1}, check=True)
    assert result.warning == ""
    await steps.download(result.backup, "data", tmp_path / "staging")
    assert describe_tree(tmp_path / "staging") == describe_tree(volume)
    with pytest.raises(StepFailed, match="Backup target offsite refuses access"):
        await steps_for(s3.location, tmp_path / "wrong", "another-secret").prepare()
    s3.kill()
    with pytest.raises(StepFailed, match=r"Can't reach backup target .*connection refused"):
        await steps.prepare()


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
async def test_s3_outage_ends_an_upload_soon(
    s3: S3, tmp_path: Path, volumes: dict[str, Path], number: int
):
    steps = steps_for(s3.location, tmp_path / "steps")
    await steps.prepare()
    (volumes["data"] / "large").write_bytes(os.urandom(200 * MIB))
    running = asyncio.create_task(steps.back_up(volumes))
    await wait_for(lambda: steps.activities.count("uploading") > 1)
    s3._server.send_signal(number)
    with pytest.raises(StepFailed, match="Can't reach backup target offsite"):
        await asyncio.wait_for(running, 45)
    assert not (tmp_path / "steps/work/snapshot").exists()


async def test_backup_needs_its_owners_repository(tmp_path: Path, volumes: dict[str, Path]):
    use = api.REPOSITORY_USE_BACKUP
    async with serve_repository(tmp_path) as steps:
        with pytest.raises(StepFailed, match="doesn't exist"):
            await steps.prepare(use=api.REPOSITORY_USE_RESTORE)
        created = await steps.prepare(use=use, last_backup_id="0" * 64)
        assert (created.error, created.is_last_missing, created.is_repository_new) == (
            "",
            True,
            True,
        )
        last_id = (await steps.back_up(volumes)).backup.id
        found = api.StepResult(key_ids=created.key_ids)
        assert await steps.prepare(use=use, last_backup_id=last_id) == found
        found.is_last_missing = True
        assert await steps.prepare(use=use, last_backup_id="0" * 64) == found
        swapped = await steps.prepare(use=use, key="key-of-another-service")
        assert ("may have been swapped" in swapped.error, swapped.is_last_missing) == (True, True)
        with pytest.raises(StepFailed, match="password of backup target offsite doesn't open"):
            await steps.prepare("another-password", use=use)
    assert len([*(tmp_path / "repository/keys").iterdir()]) == 2


async def test_half_created_repository_gets_the_password(tmp_path: Path):
    async with serve_repository(tmp_path) as steps:
        await steps.open_restic().read_backups(create=True)
        result = await steps.prepare(use=api.REPOSITORY_USE_BACKUP)
        assert (result.error, result.is_last_missing, result.is_repository_new) == (
            "",
            False,
            False,
        )
        await steps.open_restic(PASSWORD).list_keys()


async def test_a_test_restore_writes_nothing(steps: Steps, volumes: dict[str, Path]):
    backup = (await steps.back_up(volumes)).backup
    # A folder's mtime also shows a lock that has come and gone.
    paths = [*(steps.folder / "repository").rglob("*")]
    before = [path.stat().st_mtime_ns for path in paths]
    await steps.prepare(use=api.REPOSITORY_USE_READ)
    with pytest.raises(StepFailed, match="may have been swapped"):
        await steps.prepare(use=api.REPOSITORY_USE_READ, key="another-key")
    assert await list_ids(steps) == [backup.id]
    await steps.download(backup, "data", steps.folder / "staging")
    assert [path.stat().st_mtime_ns for path in paths] == before


async def test_backup_without_a_pause_needs_no_room_for_a_copy(tmp_path: Path):
    async with serve_repository(tmp_path) as steps:
        await steps.prepare()
        (tmp_path / "work/restic").rename(tmp_path / "cache")
        (tmp_path / "work").rmdir()
        with mount_tmpfs(tmp_path / "work", "700m") as disk:
            (photos := disk / "photos").mkdir()
            (photos / "file").write_bytes(os.urandom(400 * MIB))
            with pytest.raises(StepFailed, match=r"snapshot needs 4.*MB.*max-pause=0.*database"):
                await steps.back_up({"photos": photos})
            await steps.back_up({"photos": photos}, max_pause_ns=0)


@asynccontextmanager
async def serve_relay(
    to: str,
    connects: list[bytes] | None = None,
    tls: ssl.SSLContext | None = None,
    stall: Sequence[bytes] = (),
) -> AsyncGenerator[str]:
    """Pass connections on to HOST:PORT. With `connects`, be a proxy and record its requests.

    A request that begins with one of `stall` is never passed on.
    """

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(MIB):
                if data.startswith(tuple(stall)):
                    await reader.read()
                    return
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if connects is not None:
            connects.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        answers, requests = await asyncio.open_connection(*to.split(":"))
        await asyncio.gather(copy(reader, requests), copy(answers, writer))

    async with await asyncio.start_server(relay, "127.0.0.1", 0, ssl=tls) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def test_unanswered_upload_fails_and_the_next_one_works(
    s3: S3, tmp_path: Path, volumes: dict[str, Path], monkeypatch: pytest.MonkeyPatch
):
    stall = [b"PUT /backups/db/data/"]
    async with serve_relay(s3.location.split("/")[2], stall=stall) as server:
        steps = steps_for(f"s3:http://{server}/backups", tmp_path / "steps")
        await steps.prepare()
        with monkeypatch.context() as patch:
            patch.setattr(stalls, "STALL_S", 5.0)
            with pytest.raises(StepFailed, match="offsite/db has made no progress for 5 seconds"):
                await asyncio.wait_for(steps.back_up(volumes), 60)
        stall.clear()
        assert not (await steps.back_up(volumes, keep={"last": 1})).warning


async def test_s3_is_reached_with_swarmds_proxy_and_ca(
    s3: S3, tmp_path: Path, volumes: dict[str, Path], monkeypatch: pytest.MonkeyPatch
):
    create = (
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out ca.pem -subj /CN=s3 "
        "-addext subjectAltName=DNS:s3.invalid"
    )
    subprocess.run(create.split(), cwd=tmp_path, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "ca.pem", tmp_path / "key.pem")
    steps = steps_for("s3:https://s3.invalid/backups", tmp_path / "steps")
    connects: list[bytes] = []
    async with (
        serve_relay(s3.location.split("/")[2], tls=tls) as server,
        serve_relay(server, connects) as proxy,
    ):
        monkeypatch.setenv("https_proxy", f"http://user:secret@{proxy}")
        with pytest.raises(StepFailed, match=r"offsite isn't valid \(certificate signed by unkn"):
            await asyncio.wait_for(steps.prepare(), 15)
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        await steps.prepare()
        await steps.back_up(volumes)
    assert all(base64.b64encode(b"user:secret") in head for head in connects)
    with pytest.raises(StepFailed, match=r"s3.invalid through swarmd's proxy \(connection refused"):
        await steps.prepare()
    monkeypatch.setenv("no_proxy", "s3.invalid")
    with pytest.raises(StepFailed, match=r"at s3.invalid \("):
        await steps.prepare()
