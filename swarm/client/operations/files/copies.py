"""Ask the nodes what a project's files would do to the volumes that follow them.

See docs/design/deployments.md.
"""

from __future__ import annotations

import json
import posixpath
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.data.volumes import place_of
from swarm.client.operations.files.file_images import find_equal
from swarm.client.operations.images.images import CHUNK_BYTES
from swarm.client.operations.stacks.missing_inputs import list_replaced_files
from swarm.compose.files.copy_rules import (
    CopyReport,
    FileChoices,
    build_comparison,
    describe_skipped,
    describe_withheld,
    refuse_withheld,
)
from swarm.compose.files.disk import Disk
from swarm.compose.files.path_volumes import PathVolume
from swarm.compose.files.project_files import ProjectFiles
from swarm.compose.files.sent_files import Listing
from swarm.compose.stack import Stack
from swarm.model.messages import copy_with
from swarm.model.services.modes import is_scaled_to_zero
from swarm.model.stacks.path_patterns import select_matching
from swarm.model.stacks.project_files import (
    PATH_LABEL,
    adopt_copied_files,
    map_copied_images,
    map_sent_images,
    name_file_suffix,
)
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL
from swarm.model.volumes import is_inside

_Views = Sequence[api.ServiceView]


@dataclass
class Copies:
    """The result of a check that has refused nothing."""

    warnings: list[str] = field(default_factory=list[str])
    # These volumes need a new task, even if its spec has the same files.
    overwritten_volumes: set[str] = field(default_factory=set[str])
    # The values of `--keep` and `--overwrite` that cover a file of an earlier copy.
    matched_patterns: set[str] = field(default_factory=set[str])
    # The comparisons in which the user's choices decide about a file.
    decided: list[tuple[api.CompareFilesRequest, Listing]] = field(
        default_factory=list[tuple[api.CompareFilesRequest, Listing]]
    )

    def save_choices(self, client: Client) -> None:
        """Store the choices in the volumes. Call this just before the stack is sent."""
        for request, listing in self.decided:
            _compare(client, copy_with(request, saves_choices=True), listing)


class FilledVolumes:
    """The volumes that follow a stack's paths, and that a node already has."""

    def __init__(
        self, client: Client, stack: Stack, volumes: Iterable[api.Volume], running: _Views
    ) -> None:
        self._client, self._stack, self._running = client, stack, running
        self._deployed = [view.spec for view in running]
        self._volumes_by_name: dict[str, list[api.Volume]] = {}
        # The values of `--keep` that cover a file which is withheld from a one-off command.
        self._matched_patterns: set[str] = set()
        for volume in (one for one in volumes if one.node_id):
            self._volumes_by_name.setdefault(volume.name, []).append(volume)

    def withhold_edits(self, files: ProjectFiles, choices: FileChoices) -> ProjectFiles:
        """Return the files for a one-off command, which copies nothing into a volume in use.

        Raise SwarmError if the command would lack an edit, unless `--keep` covers that.
        """
        in_use = {
            mount.source
            for spec in self._deployed
            if not (is_scaled_to_zero(spec) or ONE_OFF_OF_LABEL in spec.annotations.labels)
            for mount in spec.task.container.mounts
        }
        listings, warnings = dict(files.listing_by_path), list[str]()
        kept = self._stack.spell_patterns(choices.kept)
        for path, listing, request in self._list_requests(files, FileChoices(choices.kept)):
            if (name := request.volume.name) not in in_use:
                continue
            short = self._stack.short_path(path)
            try:
                answer = _compare(self._client, request, listing)
            except SwarmError as error:
                raise SwarmError(
                    f"Can't check whether the volume {name} has your version of {short}. "
                    f"{error.reason.rstrip('.')}. Run the command again when its node answers."
                ) from None
            if answer.is_unfilled:
                continue
            if refusal := refuse_withheld(short, listing, answer, kept):
                raise SwarmError(refusal)
            listings.pop(path, None)
            warnings.append(describe_withheld(short, listing, answer))
            paths = [listing.move(entry.path, short) for entry in listing.entries]
            self._matched_patterns.update(answer.matched_patterns, select_matching(kept, paths))
        unapplied = [*files.unapplied, *filter(None, warnings)]
        return replace(files, listing_by_path=listings, unapplied=unapplied)

    def check(self, files: ProjectFiles, disk: Disk, choices: FileChoices) -> Copies:
        """Raise SwarmError if a copy would break a rule. The stack must have its secrets by now.

        If a copy would change no file, the specs get the deployed version, so nothing restarts.
        """
        unchanged, changed = set[str](), set[str]()
        report = CopyReport(self._stack, disk, files, choices)
        copies = Copies(matched_patterns={*self._matched_patterns})
        for path, listing, request in self._list_requests(files, choices):
            name, short = request.volume.name, self._stack.short_path(path)
            try:
                answer = _compare(self._client, request, listing)
            except SwarmError as error:
                if self._is_deployed(short, listing) and not choices.overwritten:
                    continue
                raise SwarmError(
                    f"Can't check whether your version of {short} would replace data in the volume "
                    f"{name}. {error.reason.rstrip('.')}. Deploy again when its node answers."
                ) from None
            report.add(path, name, answer)
            (unchanged if answer.changes_nothing else changed).add(name)
            copies.matched_patterns.update(answer.matched_patterns)
            copies.decided += [(request, listing)] if answer.has_choices else []
            copies.overwritten_volumes.update([name] if answer.overwritten.count else [])
        if errors := "\n".join(report.list_errors()):
            raise SwarmError(errors)
        copies.warnings += [*files.unapplied, *report.list_warnings()]
        for name in sorted(unchanged - changed):
            self._keep_deployed(name)
        return copies

    def _keep_deployed(self, volume: str) -> None:
        """Give the specs the deployed files of a volume, if it is known to have that version."""
        users = [
            view
            for view in self._running
            if volume in map_copied_images(view.spec.task.container)
            if ONE_OFF_OF_LABEL not in view.spec.annotations.labels
        ]
        source = next((view.spec.task.container for view in users if view.running_tasks), None)
        if source is None or any(v.service.stable_revision != v.service.revision for v in users):
            return
        containers = [spec.task.container for spec in self._stack.services]

        def list_new_secrets() -> set[str]:
            return {one.secret_name for c in containers for one in c.secrets if not one.secret_id}

        before = list_new_secrets()
        for container in containers:
            adopt_copied_files(container, source, only=volume)
        unused = before - list_new_secrets()
        self._stack.secrets[:] = [
            s for s in self._stack.secrets if s.annotations.name not in unused
        ]

    def _list_requests(
        self, files: ProjectFiles, choices: FileChoices
    ) -> Iterator[tuple[str, Listing, api.CompareFilesRequest]]:
        for path, listing in files.listing_by_path.items():
            data = files.data_by_path.get(path)
            if listing.is_copied and isinstance(data, PathVolume):
                for volume in self._volumes_by_name.get(data.name, ()):
                    request = build_comparison(self._stack, path, listing, choices)
                    request.volume.CopyFrom(place_of(volume))
                    yield path, listing, request

    def _is_deployed(self, short: str, listing: Listing) -> bool:
        """Return True if the stack already has this version of a path."""
        images = {image for spec in self._deployed if (image := map_sent_images(spec).get(short))}
        secrets = [
            one
            for one in self._stack.secrets
            if is_inside(one.annotations.labels.get(PATH_LABEL, ""), short)
        ]
        return bool(find_equal(self._client, sorted(images), listing.entries)) and not (
            list_replaced_files(
                self._client, replace(self._stack, secrets=secrets, configs=[]), self._deployed
            )
        )


def warn_of_skipped(
    client: Client, specs: Iterable[api.ServiceSpec], *, with_kept: bool
) -> list[str]:
    """Name the changes that the nodes have left out of these services' volumes. Raise no error.

    `with_kept` adds the files that a user has kept. The check before a deployment names those.
    """
    path_by_volume = {
        mount.source: mount.volume_labels[PATH_LABEL]
        for container in (spec.task.container for spec in specs)
        for mount in container.mounts
        if mount.source in map_copied_images(container) and PATH_LABEL in mount.volume_labels
    }
    warnings: list[str] = []
    for name, path in sorted(path_by_volume.items()):
        # A service whose volume can't be asked doesn't run, and the command says so.
        with suppress(SwarmError):
            request = api.CompareFilesRequest(volume=api.VolumePlace(name=name))
            answer = client.volumes.compare_files(request)
            folder = posixpath.dirname(path) if name.endswith(name_file_suffix(path)) else path
            lists = (answer.conflicts, answer.kept) if with_kept else (answer.conflicts,)
            warnings += (describe_skipped(folder, paths) for paths in lists if paths.count)
    return warnings


def find_skipped(client: Client, views: Iterable[api.ServiceView]) -> list[str]:
    """Name the changes that the volumes of these running services lack, if the user may ask."""
    running = (view.spec for view in views if view.running_tasks)
    if not (specs := [spec for spec in running if map_copied_images(spec.task.container)]):
        return []
    # A refused call would be in the audit log. A deployer sees no mounts of other stacks.
    may_ask = client.users.get_caller().user.spec.role >= api.USER_ROLE_DEPLOYER
    return warn_of_skipped(client, specs, with_kept=True) if may_ask else []


def _compare(
    client: Client, request: api.CompareFilesRequest, listing: Listing
) -> api.CompareFilesResponse:
    text = json.dumps(listing.list_contents()).encode()
    chunks = (text[start : start + CHUNK_BYTES] for start in range(0, len(text), CHUNK_BYTES))
    return client.volumes.compare_files(request, chunks)
