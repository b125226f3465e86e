"""Generate docs/reference/metrics.md from the definitions of the metrics.

With `--check`, only report whether the page is up to date.
"""

import sys
from pathlib import Path

from swarm.host.metrics import Definition, MetricGroup
from swarm.manager.api.calls.request_metrics import API_REQUESTS
from swarm.manager.leader_metrics import LEADER_ONLY
from swarm.manager.metrics import EVERY_MANAGER
from swarm.node.metrics import EVERY_NODE
from swarm.worker.metrics import ACTIONS, CONTAINERS, STANDBYS

PAGE = Path(__file__).resolve().parent.parent / "docs" / "reference" / "metrics.md"
_GROUPS = (EVERY_NODE, CONTAINERS, STANDBYS, ACTIONS, EVERY_MANAGER, API_REQUESTS, LEADER_ONLY)
_INTRODUCTION = """\
# Metrics

A node with the setting `metrics-addr` serves these metrics at `/metrics`. To get started, read
[Get alerts and metrics](../how-to/monitor.md).

If Docker's engine, SwarmKit or cAdvisor has a name for a metric, the metric has that name here too.
A histogram has series that end with `_bucket`, `_sum` and `_count`. A summary has the last two.

Every manager reports the same `swarm_manager_` totals, so use `max` and not `sum` on them. The
leader's metrics move to another `instance` after an election, and its counters start at zero."""


def main() -> int:
    text = "\n\n".join([_INTRODUCTION, *map(_render_group, _GROUPS)]) + "\n"
    if "--check" not in sys.argv[1:]:
        PAGE.write_text(text)
    elif PAGE.read_text() != text:
        print("docs/reference/metrics.md differs from the code. Run `make metrics`.")
        return 1
    return 0


def _render_group(group: MetricGroup) -> str:
    """Return a section with a table. Labels that all its metrics share are listed only once."""
    shared = [
        label
        for label in group.definitions[0].labels
        if all(label in known.labels for known in group.definitions)
    ]
    lines = [f"## {group.title}", ""]
    if shared:
        lines += [f"All of these have the labels {_as_code(shared)}.", ""]
    lines += ["| name | type | labels | meaning |", "|---|---|---|---|"]
    return "\n".join([*lines, *(_render_row(known, shared) for known in group.definitions)])


def _render_row(known: Definition, shared_labels: list[str]) -> str:
    labels = [label for label in known.labels if label not in shared_labels]
    return f"| `{known.name}` | {known.type} | {_as_code(labels)} | {known.help} |"


def _as_code(names: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


if __name__ == "__main__":
    sys.exit(main())
