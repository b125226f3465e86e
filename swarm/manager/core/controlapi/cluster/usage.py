"""Choose the nodes to ask for their usage history, and add up their answers.

See docs/design/monitoring.md.
"""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain, islice, zip_longest

from swarm import api
from swarm.manager.core.store import View
from swarm.model.limits import USAGE_NODES_PER_CALL_MAX
from swarm.model.nodes.usage import USAGE_HISTORY_S, USAGE_POINTS
from swarm.model.services.tasks import has_process
from swarm.model.time.durations import NS_PER_SECOND


class UsageQuery:
    """One request. Its steps take one service at a time, so that the caller can pause between them.

    Call `locate_service` for each service, then `choose_nodes`, then `sum_service` for each
    service, and finally `build_answer`.
    """

    def __init__(self, request: api.GetUsageRequest, now_ns: int) -> None:
        self.service_ids = list(dict.fromkeys(request.service_ids))
        self._node_ids = list(dict.fromkeys(request.node_ids))
        self._has_history = request.history
        self._points = USAGE_POINTS if request.history else 1
        self._since_ns = now_ns - USAGE_HISTORY_S * NS_PER_SECOND if request.history else math.inf
        self._node_ids_by_service: dict[str, Collection[str]] = {}
        self._service_usages: list[api.Usage] = []

    def locate_service(self, view: View, service_id: str) -> None:
        """Find the nodes whose reports the service needs. Stop when there are too many to ask."""
        found = self._node_ids_by_service[service_id] = dict[str, None]()
        for task in view.tasks_of_service(service_id):
            if len(found) > USAGE_NODES_PER_CALL_MAX:
                return
            if task.node_id not in found and self._needs_node(view, task):
                found[task.node_id] = None

    def _needs_node(self, view: View, task: api.Task) -> bool:
        node = view.node(task.node_id)
        if node is None:
            return False
        is_running = has_process(task) and node.status.state == api.NODE_STATE_READY
        return is_running or task.meta.updated_at_ns >= self._since_ns

    def choose_nodes(self, view: View) -> list[str]:
        """Return the nodes to ask. Small services come first, so that a large one spoils none."""
        groups = [self._node_ids, *sorted(self._node_ids_by_service.values(), key=len)]
        if self._has_history and self.service_ids and len(view.nodes()) <= USAGE_NODES_PER_CALL_MAX:
            # Scaling down deletes tasks, so any node may have a part of the history.
            groups.append([node.id for node in view.nodes()])
        return list(islice(dict.fromkeys(chain(*groups)), USAGE_NODES_PER_CALL_MAX))

    def sum_service(self, service_id: str, report_by_node: Mapping[str, api.NodeUsage]) -> None:
        needed = self._node_ids_by_service[service_id]
        node_ids = report_by_node if self._has_history else needed
        reports = [report_by_node[key] for key in node_ids if key in report_by_node]
        parts = [one.services[service_id] for one in reports if service_id in one.services]
        is_partial = any(key not in report_by_node for key in needed)
        usage = api.Usage(id=service_id, series=self._sum_series(parts), is_partial=is_partial)
        self._service_usages.append(usage)

    def build_answer(self, report_by_node: Mapping[str, api.NodeUsage]) -> api.GetUsageResponse:
        answer = api.GetUsageResponse()
        for node_id in self._node_ids:
            if (report := report_by_node.get(node_id)) is None:
                answer.usages.add(id=node_id, is_partial=True)
            else:
                series = self._sum_series([report.machine])
                answer.usages.add(id=node_id, series=series, capacity=report.capacity)
        services = self._service_usages
        if self._has_history and services:
            series = self._sum_series([usage.series for usage in services])
            answer.usages.add(series=series, is_partial=any(usage.is_partial for usage in services))
        else:
            answer.usages.extend(services)
        return answer

    def _sum_series(self, parts: Sequence[api.UsageSeries]) -> api.UsageSeries:
        return api.UsageSeries(
            cpu_cores=self._sum_points(part.cpu_cores for part in parts),
            memory_bytes=self._sum_points(part.memory_bytes for part in parts),
            disk_bytes=self._sum_points(part.disk_bytes for part in parts),
        )

    def _sum_points(self, columns: Iterable[Sequence[float]]) -> list[float]:
        """Add up the points of the same age. A gap in one column is a gap in the sum."""
        rows = zip_longest(*(column[: self._points] for column in columns), fillvalue=0.0)
        # A node can send any number.
        return [total if 0 <= total < math.inf else math.nan for total in map(sum, rows)]
