"""Apply the rules of `develop.watch` to running services while their files change."""

from __future__ import annotations

import json
import shutil
import tarfile
import tempfile
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import click

from swarm import api
from swarm.cli.compose.watched_files import WatchedFiles
from swarm.cli.container.exec import exec_in_task
from swarm.cli.framework.errors import CliError
from swarm.cli.image.build import print_build
from swarm.client import Client, SwarmError
from swarm.client.operations.builds import build_image
from swarm.client.operations.images import read_chunks
from swarm.client.operations.service_states import read_states
from swarm.client.operations.stack_builds import build_images
from swarm.compose.stack import Stack
from swarm.compose.workflow import WatchRule

_SCAN_EVERY_S = 0.5


class Watcher:
    """Watches the files of the services in `names`.

    The constructor raises CliError if none of the services has a watch rule.
    """

    def __init__(
        self, client: Client, stack: Stack, names: Collection[str], *, quiet: bool
    ) -> None:
        self._services = [
            _WatchedService(client, stack.only([name]), quiet=quiet)
            for name in names
            if stack.workflows[name].watch_rules
        ]
        if not self._services:
            raise CliError(
                "None of the selected services is configured for watch. Add a `develop` section."
            )

    def run(self) -> NoReturn:
        """Poll for file changes and apply them, forever. If an action fails, print the error."""
        click.echo("Watch enabled", err=True)
        while True:
            for service in self._services:
                try:
                    service.apply_changes()
                except SwarmError as error:
                    click.echo(error.message, err=True)
            time.sleep(_SCAN_EVERY_S)


class _WatchedService:
    def __init__(self, client: Client, stack: Stack, *, quiet: bool) -> None:
        (spec,) = stack.services
        self._client, self._builds, self._quiet = client, stack.builds, quiet
        self._name, self._image = spec.annotations.name, spec.task.container.image
        rules = stack.workflows[self._name].watch_rules
        for rule in rules:
            if rule.action == "rebuild" and not stack.builds:
                raise CliError(f"{rule.place}: the action rebuild needs a build section")
        build = next(iter(stack.builds), None)
        self._watched = [WatchedFiles(rule, build) for rule in rules if not _is_mounted(rule, spec)]
        # For each rule, the files that must be copied into a container on top of its image.
        self._synced = {
            files: set(files.stamp_by_path if files.rule.initial_sync else ())
            for files in self._watched
            if files.rule.action.startswith("sync")
        }
        # For each running task, the files of each rule that it has yet to receive.
        self._missing_by_task_id: dict[str, dict[WatchedFiles, set[Path]]] = {}
        self._printed_errors: set[str] = set()

    def apply_changes(self) -> None:
        changes = {files: paths for files in self._watched if (paths := files.find_changes())}
        actions = {files.rule.action for files in changes}
        if "rebuild" in actions:
            click.echo(f"Rebuilding service {self._name} after changes were detected", err=True)
            with print_build(quiet=self._quiet) as on_output:
                build_images(self._client, self._builds, on_output)
            self._synced = {files: set[Path]() for files in self._synced}
            self._missing_by_task_id.clear()
            self._replace_tasks(self._image)
            return
        self._sync_tasks({files: changes[files] for files in changes if files in self._synced})
        if actions & {"restart", "sync+restart"}:
            click.echo(f"Restarting service {self._name} after changes were detected", err=True)
            self._replace_tasks(self._build_synced_image())

    def _sync_tasks(self, changes: Mapping[WatchedFiles, set[Path]]) -> None:
        """Copy changed files to the running tasks. New tasks also get the files synced earlier.

        If a copy fails, print the error once. The next call tries again.
        """
        for files, paths in changes.items():
            self._synced[files] |= paths
            for missing in self._missing_by_task_id.values():
                missing.setdefault(files, set()).update(paths)
        if not any(self._synced.values()):
            return
        if changes:
            click.echo(f"Syncing service {self._name} after changes were detected", err=True)
            self._printed_errors.clear()
        (state,) = read_states(self._client, [self._client.services.get(self._name)])
        # A task that is still starting may not have a container yet.
        tasks = [task for task in state.tasks if task.status.state == api.TASK_STATE_RUNNING]
        known = self._missing_by_task_id
        self._missing_by_task_id = {
            task.id: known[task.id] if task.id in known else self._copy_synced() for task in tasks
        }
        for task in tasks:
            try:
                self._sync_task(task)
            except SwarmError as error:
                if error.message not in self._printed_errors:
                    click.echo(error.message, err=True)
                self._printed_errors.add(error.message)

    def _copy_synced(self) -> dict[WatchedFiles, set[Path]]:
        return {files: set(paths) for files, paths in self._synced.items() if paths}

    def _sync_task(self, task: api.Task) -> None:
        missing = self._missing_by_task_id[task.id]
        for files in list(missing):
            self._sync_files(task, files, sorted(missing[files]))
            del missing[files]
            if files.rule.command:
                self._exec(task, files.rule.command, files.rule)

    def _sync_files(self, task: api.Task, files: WatchedFiles, paths: Sequence[Path]) -> None:
        present = [path for path in paths if path in files.stamp_by_path]
        if deleted := [str(files.target_of(p)) for p in paths if p not in files.stamp_by_path]:
            self._exec(task, ["rm", "-rf", *deleted], files.rule)
        if present:
            with tempfile.TemporaryFile() as packed:
                with tarfile.open(fileobj=packed, mode="w") as archive:
                    for path in present:
                        with suppress(FileNotFoundError):  # The next scan sees the deletion.
                            archive.add(path, str(files.target_of(path)), recursive=False)
                packed.seek(0)
                self._client.tasks.write_files(task.id, "/", read_chunks(packed))

    def _exec(self, task: api.Task, command: Sequence[str], rule: WatchRule) -> None:
        flags = {"env": rule.env, "user": rule.user, "workdir": rule.working_dir}
        plain = dict.fromkeys(("interactive", "tty", "detach"), False)
        if code := exec_in_task(self._client, task, command, {**flags, **plain}):
            click.echo(f"{command[0]} exited with code {code} in {self._name}", err=True)

    def _build_synced_image(self) -> str:
        """Build an image that includes the synced files, and return its name.

        A restart creates a new container, which would otherwise lose these files. If nothing was
        synced, return the service's original image.
        """
        if not any(self._synced.values()):
            return self._image
        name = f"{self._name.lower()}:watch"
        with tempfile.TemporaryDirectory() as context:
            steps = [f"FROM {self._image}"]
            for number, (files, paths) in enumerate(self._synced.items()):
                steps += _stage_files(files, paths, Path(context, str(number)))
            settings, inline = api.BuildSettings(names=[name]), "\n".join(steps)
            build_image(self._client, settings, Path(context), inline=inline)
        return name

    def _replace_tasks(self, image: str) -> None:
        def change(spec: api.ServiceSpec) -> None:
            spec.task.container.image = image
            spec.task.force_update += 1

        self._client.services.edit(self._name, change)


def _stage_files(files: WatchedFiles, paths: Collection[Path], folder: Path) -> list[str]:
    """Copy files into `folder` in a build context, and return Dockerfile lines that add them.

    The lines also remove the files that have been deleted locally.
    """
    is_file = files.root in paths
    top = files.target_of(files.root).parent if is_file else Path("/", files.rule.target)
    deleted: list[str] = []
    for path in paths:
        staged = folder / files.target_of(path).relative_to(top)
        staged.parent.mkdir(parents=True, exist_ok=True)
        try:
            shutil.copy2(path, staged, follow_symlinks=False)
        except FileNotFoundError:
            deleted.append(str(files.target_of(path)))
    removal = [f"RUN {json.dumps(['rm', '-rf', *deleted])}"] if deleted else []
    return [f"COPY {json.dumps([folder.name, f'{top}/'])}", *removal] if paths else []


def _is_mounted(rule: WatchRule, spec: api.ServiceSpec) -> bool:
    """Return True if this is a sync rule whose path is already bind-mounted in the container."""
    return rule.action == "sync" and any(
        mount.type == api.MOUNT_TYPE_BIND and Path(rule.path).is_relative_to(mount.source)
        for mount in spec.task.container.mounts
    )
