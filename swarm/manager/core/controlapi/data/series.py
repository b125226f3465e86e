"""Find the series of backups that no data continues, and validate requests to delete them."""

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_repository
from swarm.manager.core.transfers.preconditions import TEST_RESTORE
from swarm.model.transfers import STATE_REPOSITORY, describe_conflict, has_ended


def list_living_series(view: View, repository: str) -> set[str]:
    """Return the series that have the latest backup of a dataset, or of the cluster's state."""
    statuses = [row.backup for row in rows.of_owner(view, repository)]
    if repository == STATE_REPOSITORY:
        statuses = [row.state_backup for row in view.rows(api.BackupTarget)]
    return {status.last.series for status in statuses if status.HasField("last")}


def choose_pruned(
    view: View,
    request: api.PruneBackupsRequest,
    origin: tuple[api.BackupTarget, str],
    found: Sequence[api.VolumeBackup],
) -> list[api.VolumeBackup]:
    """Return the backups that the request deletes, or raise InvalidRequest."""
    target, repository = origin
    if view.is_test_restore:
        raise FailedPrecondition(TEST_RESTORE)
    for row in view.find(api.Transfer, by_repository, (target.id, repository)):
        if not has_ended(row):
            raise FailedPrecondition(describe_conflict(row))
    if not found:
        hint = "Name a stack that is or was backed up to this target."
        raise InvalidRequest(
            f"{target.name} has no backups of {repository}. {hint}", ErrorCode.NOT_FOUND
        )
    present, living = {one.series for one in found}, list_living_series(view, repository)
    chosen = set[str]() if request.series else present - living
    for prefix in request.series:
        fitting = {series for series in present if series.startswith(prefix)}
        if len(fitting) != 1:
            raise InvalidRequest(
                f"{len(fitting)} series begin with {prefix}. See `swarmctl backup ls "
                f"{repository}`.",
                ErrorCode.NOT_FOUND,
            )
        if fitting <= living:
            raise FailedPrecondition(
                f"Series {prefix} has the latest backup of some data, so it hasn't ended. Keep "
                "fewer of its backups with --keep or the label swarm.backup.keep."
            )
        chosen |= fitting
    return [one for one in found if one.series in chosen]
