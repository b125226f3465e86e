"""Choose one of the backups that a repository lists, or make the user choose.

Nodes write the times in a repository, and so does any copy of the cluster. So the newest time
doesn't say which backup is the latest. The managers' record does. See docs/design/backups.md.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.model.units import join_names, truncate_id


@dataclass(frozen=True)
class Listing:
    # A text such as "volume data".
    subject: str
    # The command that shows these backups.
    command: str
    # Oldest first. A stack's backup has the id of its set, and the series of all its parts.
    backups: Sequence[api.VolumeBackup]

    def find(self, prefix: str) -> api.VolumeBackup:
        """Return the backup whose id begins with `prefix`, or raise InvalidRequest."""
        fitting = [one for one in self.backups if one.id.startswith(prefix)]
        if not fitting:
            raise self.report_missing(prefix)
        if len(fitting) > 1:
            raise InvalidRequest(
                f"{len(fitting)} backups begin with {prefix}. Type more of the id."
            )
        return fitting[0]

    def find_latest(self, recorded_id: str, series: Collection[str]) -> api.VolumeBackup:
        """Return the backup that the record names. Raise InvalidRequest if there is doubt.

        A new or restored cluster has no `recorded_id` that it can trust. It takes the newest of the
        recorded series, or of the only one.
        """
        if not self.backups:
            raise self.report_missing("")
        if recorded_id:
            for backup in self.backups:
                if backup.id == recorded_id:
                    return backup
            raise self.ask(f"The latest backup of the {self.subject} is no longer in its target.")
        if own := [one for one in self.backups if one.series in series]:
            return own[-1]
        last_by_series = {one.series: truncate_id(one.id) for one in self.backups}
        if len(last_by_series) > 1:
            raise self.ask(
                f"The backups of the {self.subject} are of {len(last_by_series)} series, which end "
                f"with {join_names(list(last_by_series.values()))}."
            )
        return self.backups[-1]

    def warn_of_newer(self, chosen: api.VolumeBackup) -> list[str]:
        newest = self.backups[-1]
        if newest.series == chosen.series or newest.taken_at_ns <= chosen.taken_at_ns:
            return []
        return [f"Backup {truncate_id(newest.id)} is newer, but is of another series."]

    def ask(self, reason: str) -> InvalidRequest:
        return FailedPrecondition(f"{reason} Add the ID of a backup from `{self.command}`.")

    def report_missing(self, prefix: str) -> InvalidRequest:
        return InvalidRequest(
            f"There is no backup {f'{prefix} ' if prefix else ''}of the {self.subject}. See "
            f"`{self.command}`.",
            ErrorCode.NOT_FOUND,
        )
