"""Records how far each workload got. A seed checks nothing about a step that it never reaches."""

from __future__ import annotations

from collections.abc import Collection

# Maps each workload to its steps. A step is an outcome that a user sees, and not a request.
STEPS_BY_WORKLOAD = {
    "scaling": ("scaled up", "scaled down"),
    "updates": ("updated",),
    "rollbacks": ("update failed", "rolled back"),
    "removals": ("removed",),
    "global_services": ("ran",),
    "jobs": ("completed", "completed again"),
    "schedules": ("run succeeded", "ran again"),
    "runs": ("removed itself",),
    "containers": ("ran", "stopped", "ran again"),
    "releases": ("deployed", "failed", "rolled back"),
    "canaries": ("canary ran", "promoted", "aborted"),
    "sites": ("updated",),
    "domains": ("ran",),
    "volumes": ("kept its data", "inherited", "removed"),
    "databases": ("ran", "kept its data", "abandoned"),
    "transfers": ("backed up", "restored", "returned", "moved", "imported"),
    "backups": ("complete", "incomplete", "copy ran"),
    "failovers": ("struck",),
    "snapshots": ("rolled back", "undone", "restored", "preview removed"),
    "secrets": ("ran", "removed"),
    "ports": ("ran",),
    "placement": ("ran",),
    "reservations": ("ran",),
    "health_checks": ("ran",),
    "drains": ("task left",),
    "drills": ("predicted",),
    "notices": ("reported", "resolved"),
    "refusals": ("refused", "refused again"),
    "inspections": ("explained",),
    "networks": ("ran", "removed"),
    "long_stops": ("stopped",),
    "rebalancing": ("moved",),
    "autoscaling": ("scaled up", "scaled down"),
    "users": ("deployed", "refused", "revoked"),
}


class CoverageGoals:
    def __init__(self, workloads: Collection[str]) -> None:
        self.missing_by_workload = {
            name: list(steps) for name, steps in STEPS_BY_WORKLOAD.items() if name in workloads
        }

    def reach(self, workload: str, step: str) -> None:
        """Record a step. It is ignored if the workload is switched off."""
        assert step in STEPS_BY_WORKLOAD[workload], f"{workload} has no step {step!r}"
        if step in (missing := self.missing(workload)):
            missing.remove(step)

    def missing(self, workload: str) -> list[str]:
        """Return the steps that haven't been reached, in the order of the goal."""
        return self.missing_by_workload.get(workload, [])
