"""The one list of what needs attention. The dashboard, `explain` and the notices all read it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime

from swarm import api
from swarm.manager.core.cluster.ca_rotation import find_awaited
from swarm.manager.core.cluster.quorum import advise_on_managers, count_voters
from swarm.manager.core.controlapi.images.unused_images import suggest_removals
from swarm.manager.core.controlapi.ownership import find_source
from swarm.manager.core.datasets import rows, snapshots, sole_writers, standbys
from swarm.manager.core.datasets.coverage import judge_coverage, judge_gaps, judge_state_coverage
from swarm.manager.core.datasets.generations import describe_doubt
from swarm.manager.core.datasets.policy import (
    labelled_target,
    policy_of,
    specs_of_owner,
)
from swarm.manager.core.orchestrator.health.health_criteria import (
    criteria_of,
    is_global_without_tasks,
)
from swarm.manager.core.orchestrator.updates.depends_on import describe_wait, waited_for
from swarm.manager.core.scheduler.filters import Reason
from swarm.manager.core.scheduler.scheduler import needs_node
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_certificate, by_owner_name
from swarm.manager.core.store.objects import hostname_of
from swarm.manager.core.transfers.drains import find_unmoved
from swarm.manager.core.transfers.failovers import judge_standby
from swarm.model.cluster import features
from swarm.model.cluster.ca import is_rotating
from swarm.model.docker.certificate_configs import ERROR_LABEL, LABEL, WARN_AT_LABEL
from swarm.model.docker.enum_names import CONDITION_KIND, TASK_STATE
from swarm.model.limits import TOKEN_RENEWAL_NS
from swarm.model.messages import copy_with
from swarm.model.networks.ports import is_server
from swarm.model.nodes.conditions import (
    conditions_of,
    describe_condition,
    summarize_condition,
    was_shut_down,
)
from swarm.model.quoting import quote_word
from swarm.model.services.autoscaling import describe_autoscaling
from swarm.model.services.containers import is_container
from swarm.model.services.health import (
    Criteria,
    Phase,
    Replica,
    ReplicaState,
    is_unreachable,
    judge_replica,
    judge_service,
)
from swarm.model.services.modes import is_scaled_to_zero
from swarm.model.services.schedules import describe_failed_run, describe_left_out, is_idle
from swarm.model.services.settings import list_exceptions
from swarm.model.services.sites import SILENCE_TOLERATED_NS, describe_answers
from swarm.model.services.tasks import (
    is_desired_running,
    is_terminal,
    runs_unhealthy,
    slot_key,
    why_ended,
)
from swarm.model.services.updates import (
    awaits_promotion,
    describe_canary,
    is_paused,
    last_of_update,
    summarize_canary,
    was_rolled_back,
)
from swarm.model.stacks.stacks import stack_of
from swarm.model.text import blank_unprintable, capitalize, ellipsis, join_names, name_all
from swarm.model.time.durations import NS_PER_HOUR, NS_PER_MINUTE, NS_PER_SECOND, human_duration
from swarm.model.transfers import describe_transfer, has_ended, is_backup, kind_name
from swarm.model.volumes import describe_volume

# A reboot takes less than this, and nobody should be woken for one.
NODE_ALERT_DELAY_NS = NS_PER_MINUTE
# This leaves time to pull an image, or to replace the tasks of a node that is down.
SERVICE_ALERT_DELAY_NS = 2 * NS_PER_MINUTE
# With the minute between two visits, a site's message still arrives within two minutes.
SITE_ALERT_DELAY_NS = 30 * NS_PER_SECOND
# A site usually answers this long after its data has failed over, so one message says both.
_FAILOVER_ALERT_DELAY_NS = 2 * NS_PER_MINUTE
# A transfer that takes longer than this may hang, and holds up the next backups.
_TRANSFER_ALERT_DELAY_NS = 6 * NS_PER_HOUR
# An upgrade that takes longer than this has probably stopped halfway.
_UPGRADE_ALERT_DELAY_NS = NS_PER_HOUR
_ERROR_WIDTH_MAX = 300
# The ids of these kinds of problems start with these words.
DOWN, TASKS, UPDATE, SITE, STANDBY = "down", "tasks", "update", "site", "standby"
BACKUP, CANARY, DNS, FAILED_OVER = "backup", "canary", "dns", "failed-over"
SNAPSHOT, PORT, _RUN = "snapshot", "port", "run"


def problems_of_node(view: View, node: api.Node) -> list[api.Problem]:
    return _about("node", node.id, hostname_of(node), _examine_node(view, node))


def problems_of_service(view: View, service: api.Service, now_ns: int) -> list[api.Problem]:
    found = _examine_service(view, service, now_ns)
    spec = view.current_spec(service.id)
    problems = _about("service", service.id, service.name, found, stack_of(spec.annotations.labels))
    for problem in problems:
        problem.is_muted = _is_muted(spec)
    return problems


def _is_muted(spec: api.ServiceSpec) -> bool:
    return bool(spec.data_from) and "alerts" not in list_exceptions(spec)


def problems_of_cluster(view: View, now_ns: int) -> list[api.Problem]:
    found = [*_examine_quorum(view), *_examine_rotation(view), *_examine_tokens(view, now_ns)]
    found += [*_describe_worst([judge_state_coverage(view, now_ns)]), *_examine_versions(view)]
    found += _examine_certificates(view, now_ns)
    return _about("cluster", "", "cluster", found)


def problems_of_data(view: View, owner_name: str, now_ns: int) -> list[api.Problem]:
    """Return the problems of a stack's or a service's datasets. Each kind appears once."""
    datasets = rows.of_owner(view, owner_name)
    found = [*_describe_worst(judge_coverage(view, row, now_ns) for row in datasets)]
    for problem in found:
        problem.incident_id = _blame_node(view, (row.node_id for row in datasets))
    for row in (row for row in datasets if row.forks):
        summary = f"The {rows.describe_dataset(row)} has several versions with different writes"
        found.append(_problem("data", capitalize(describe_doubt(view, row)), summary=summary))
    found += (problem for row in datasets for problem in _examine_room(view, row))
    found += _examine_failovers(view, datasets)
    found += (problem for row in datasets for problem in _examine_standby(view, row))
    for loss in filter(None, (snapshots.describe_loss(view, row) for row in datasets)):
        summary = f"The newest release of {owner_name} has no snapshot"
        found.append(_warning(SNAPSHOT, loss, summary=summary))
    transfers = view.find(api.Transfer, by_owner_name, owner_name)
    # Only the latest result counts, and a retry that is under way doesn't resolve it.
    by_age = sorted(transfers, key=lambda row: row.meta.version)  # A clock may have been wrong.
    for row in {(row.dataset_id, is_backup(row), has_ended(row)): row for row in by_age}.values():
        found += _examine_transfer(view, row, now_ns)
    found = list({problem.id: problem for problem in reversed(found)}.values())
    replicas = (replica for row in datasets for replica in rows.list_replicas(view, row))
    if found and (first := next(replicas, None)) is not None:
        stack = stack_of(first.spec.annotations.labels)
        _about("service", first.service.id, first.service.name, found, stack)
    else:
        _about("cluster", "", "cluster", found)
    is_muted = bool(found and find_source(view, owner_name)) and all(
        _is_muted(replica.spec) for row in datasets for replica in rows.list_replicas(view, row)
    )
    for problem in found:
        problem.is_muted = is_muted
        if kind_of(problem.id) == FAILED_OVER and problem.stack == owner_name:
            problem.subject, problem.name = "stack", owner_name
        problem.id = _data_problem_id(kind_of(problem.id), owner_name)
    return found


def _data_problem_id(kind: str, owner_name: str) -> str:
    return f"{kind}:data of {owner_name}"  # It outlasts the service.


def problem_without_leader(hostname: str, since_ns: int) -> api.Problem:
    """Return the problem that a manager reports by itself, because nothing can be committed."""
    summary = f"Manager {hostname} can't find a leader."
    text = (
        f"{summary} Either most managers are down, or {hostname} is cut off from them. Running "
        "tasks keep running."
    )
    problem = _problem("leader", text, NODE_ALERT_DELAY_NS, since_ns, summary=summary)
    return _about("cluster", "", "cluster", [problem])[0]


def kind_of(problem_id: str) -> str:
    return problem_id.partition(":")[0]


def _about(
    subject: str, key: str, name: str, problems: Iterable[api.Problem], stack: str = ""
) -> list[api.Problem]:
    """Fill in the subject of problems whose id is only their kind."""
    filled = list(problems)
    for problem in filled:
        problem.id = f"{problem.id}:{key}"
        problem.subject, problem.subject_id, problem.name, problem.stack = subject, key, name, stack
        # Nodes and containers write parts of the text, and must not control the reader's terminal.
        problem.text = blank_unprintable(problem.text)
        problem.summary = blank_unprintable(problem.summary)
    return filled


def _problem(
    kind: str, text: str, delay_ns: int = 0, since_ns: int = 0, *, summary: str = ""
) -> api.Problem:
    """Return a problem. It needs a `summary` if its text has several sentences."""
    text, summary = (f"{one.rstrip('.')}." for one in (text, summary or text))
    return api.Problem(
        id=kind, text=text, summary=summary, notify_after_ns=delay_ns, since_ns=since_ns
    )


def _warning(
    kind: str, text: str, delay_ns: int = 0, since_ns: int = 0, *, summary: str = ""
) -> api.Problem:
    return copy_with(_problem(kind, text, delay_ns, since_ns, summary=summary), is_warning=True)


def _blame_node(view: View, node_ids: Iterable[str]) -> str:
    """Return the incident of the first of these nodes that is down, or ""."""
    nodes = filter(None, map(view.node, node_ids))
    return next((f"{DOWN}:{node.id}" for node in nodes if is_down(node)), "")


def _examine_node(view: View, node: api.Node) -> Iterator[api.Problem]:
    if node.HasField("quarantine"):
        text = f"This node is {node.quarantine.reason}"
        yield _problem("quarantine", text, summary="This node is in quarantine")
    if is_down(node):
        tasks = view.tasks_of_node(node.id)
        stranded = (t for t in tasks if t.slot and is_desired_running(t) and not is_terminal(t))
        text = summary = (
            "This node was shut down." if was_shut_down(node) else "This node went down."
        )
        if names := sorted({task.service_name for task in stranded}):
            text += (
                f" No other node has taken its tasks of {join_names(names, 20)}. See why with "
                f"`swarmctl explain service {names[0]}`."
            )
        yield _problem(DOWN, text, NODE_ALERT_DELAY_NS, node.status.changed_at_ns, summary=summary)
    for condition in conditions_of(node):
        make = _problem if condition.effect == api.CONDITION_EFFECT_BLOCK else _warning
        kind = CONDITION_KIND.name_of(condition.kind)
        # A slow shutdown and the node's absence are one problem.
        kind = DOWN if condition.kind == api.CONDITION_KIND_SHUTDOWN else kind
        text = f"This node {describe_condition(node, condition)}"
        text += suggest_removals(view, node.id) if condition.kind == api.CONDITION_KIND_DISK else ""
        summary = f"This node {summarize_condition(condition)}"
        yield make(kind, text, NODE_ALERT_DELAY_NS, summary=summary)


def _examine_quorum(view: View) -> Iterator[api.Problem]:
    voters = count_voters(view)
    if voters.total > 1 and voters.spare <= 0:
        summary = f"Only {voters.up} managers are up, so the cluster has none to spare."
        text = (
            f"{summary} If another one fails, nothing can be changed and no task is replaced. "
            f"{advise_on_managers(view)}"
        )
        problem = _warning("quorum", text, NODE_ALERT_DELAY_NS, summary=summary)
        problem.incident_id = _blame_node(view, (member.node_id for member in view.voters()))
        yield problem


def _examine_rotation(view: View) -> Iterator[api.Problem]:
    cluster = view.cluster()
    if cluster is None or not is_rotating(cluster):
        return
    if names := sorted(map(hostname_of, find_awaited(view, cluster))):
        summary = (
            f"Nodes still trust the old root, because {join_names(names)} has no new certificate."
        )
        text = f"{summary} Start that node, or demote and remove it"
        yield _warning("rotation", text, NODE_ALERT_DELAY_NS, summary=summary)


def _examine_versions(view: View) -> Iterator[api.Problem]:
    if features.is_upgrading(view.cluster()):
        summary = "New features are off until the upgrade is complete."
        text = f"{summary} {features.advise_upgrade(view.nodes(), view.cluster())}"
        yield _warning("versions", text, _UPGRADE_ALERT_DELAY_NS, summary=summary)


def _examine_tokens(view: View, now_ns: int) -> Iterator[api.Problem]:
    for user in view.rows(api.User):
        # A token with the same description replaces the older ones.
        for token in {token.description: token for token in user.tokens}.values():
            # A token that was made for a short time is meant to expire.
            is_lasting = token.expires_at_ns - token.issued_at_ns > 2 * TOKEN_RENEWAL_NS
            if is_lasting and abs(token.expires_at_ns - now_ns) < TOKEN_RENEWAL_NS:
                day = datetime.fromtimestamp(token.expires_at_ns // NS_PER_SECOND, UTC).date()
                name = user.spec.annotations.name
                flag = token.description and f"--description {quote_word(token.description)} "
                summary = f"Token {token.id} of user {name} is valid only until {day}."
                text = f"{summary} Replace it with `swarmctl user token create {flag}{name}`."
                yield _warning(f"token-{token.id}", text, summary=summary)


def _examine_certificates(view: View, now_ns: int) -> Iterator[api.Problem]:
    for config in view.find(api.Config, by_certificate, True):
        labels = config.spec.annotations.labels
        warn_at = labels.get(WARN_AT_LABEL, "")
        if warn_at.isdecimal() and float(warn_at) * NS_PER_SECOND <= now_ns:
            domain = ellipsis(labels[LABEL], _ERROR_WIDTH_MAX)
            summary = f"The certificate of {domain} must be renewed."
            text = f"{summary} {ellipsis(labels.get('status', ''), 3 * _ERROR_WIDTH_MAX)}"
            yield _warning(f"certificate-{domain}", text, summary=summary)
        if ERROR_LABEL in labels:
            text = ellipsis(labels[ERROR_LABEL], 4 * _ERROR_WIDTH_MAX)
            problem = _warning(DNS, text, summary="A domain's DNS records can't be changed")
            problem.incident_id = _blame_node(view, (node.id for node in view.nodes()))
            yield problem


def _examine_service(view: View, service: api.Service, now_ns: int) -> Iterator[api.Problem]:
    if service.site_failure.answers:
        yield _describe_site(view, service)
    if service.HasField("quarantine"):
        text = f"This service is {service.quarantine.reason}"
        yield _problem("quarantine", text, summary="This service is in quarantine")
        return
    if is_paused(service) or _was_rolled_back_automatically(view, service):
        make = _problem if is_paused(service) else _warning
        problem = make(UPDATE, f"Status of the last update: {service.update.message}")
        # A rollback that pauses has the start time of its update, and is news too.
        problem.episode = service.update.started_at_ns + is_paused(service)
        blamed = last_of_update(service, view.tasks_of_service(service.id))
        problem.task_id = blamed.id if blamed is not None else ""
        yield problem
    if awaits_promotion(service):
        text, summary = describe_canary(service), summarize_canary(service)
        problem = _warning(CANARY, text, 0, service.canary.running_since_ns, summary=summary)
        problem.episode = service.task_revision
        yield problem
    yield from _examine_runs(service)
    yield from _examine_backups(view, service)
    if service.needs_more_replicas:
        text, summary = describe_autoscaling(service), "It needs more replicas than it may have"
        yield _warning("autoscale", text, SERVICE_ALERT_DELAY_NS, summary=summary)
    if (problem := _examine_tasks(view, service, now_ns)) is not None:
        if describe_failed_run(service) and problem.task_id:
            problem.cause_id = f"{_RUN}:{service.id}"
        yield problem
    yield from _examine_ports(view, service)


def _examine_ports(view: View, service: api.Service) -> Iterator[api.Problem]:
    """Yield a problem if a task doesn't listen on the target of a published port."""
    published = {
        port.target_port: port.published_port
        for port in service.ports
        if port.protocol == api.PROTOCOL_TCP
    }
    deaf = [
        task
        for task in (view.running_tasks(service.id) if published else ())
        if task.status.HasField("closed_ports") and not is_down(view.node(task.node_id))
        if not published.keys().isdisjoint(task.status.closed_ports.targets)
    ]
    if not deaf:
        return
    task = max(deaf, key=lambda task: task.status.closed_ports.are_all)
    closed, spec = task.status.closed_ports, view.current_spec(service.id)
    targets = [port for port in closed.targets if port in published]
    ports = [
        f"{key} (published as {published[key]})" if published[key] else str(key) for key in targets
    ]
    tasks = join_names(sorted(_name_task(view, one) for one in deaf), 3)
    summary = f"Nothing listens on {name_all('port', ports)} of {tasks}."
    if set(targets) & set(closed.local_targets):
        advice = "The program must listen on 0.0.0.0, and not only on an address such as 127.0.0.1."
    elif closed.others:
        others = name_all("port", [str(port) for port in closed.others])
        advice = f"The program listens on {others}. Correct the target port, or don't publish it."
    else:
        advice = "Check its log, or don't publish the port. A slow start needs a health check."
    make = _problem if is_unreachable(spec, closed) else _warning
    problem = make(PORT, f"{summary} {advice}", SERVICE_ALERT_DELAY_NS, summary=summary)
    problem.task_id = task.id
    yield problem


def _describe_site(view: View, service: api.Service) -> api.Problem:
    failure = service.site_failure
    problem = _problem(
        SITE, describe_answers(failure.answers), SITE_ALERT_DELAY_NS, failure.since_ns
    )
    # A site can also depend on a node through another stack, so only the times connect the two.
    gaps = ((node.id, abs(node.status.changed_at_ns - failure.since_ns)) for node in view.nodes())
    problem.incident_id = _blame_node(view, (key for key, ns in gaps if ns < NODE_ALERT_DELAY_NS))
    # If the proxy itself has failed, the application's log says nothing.
    if failure.answers[0].status and (tasks := view.running_tasks(service.id)):
        task = tasks[-1]
        problem.task_id = task.id
        # If the site has worked since, the task has opened its port.
        has_never_worked = failure.since_ns < task.running_at_ns + SILENCE_TOLERATED_NS
        if has_never_worked and task.status.started_without_port:
            problem.text += f" Its task {ellipsis(task.status.message, _ERROR_WIDTH_MAX)}."
    return problem


def _was_rolled_back_automatically(view: View, service: api.Service) -> bool:
    """Return True after a failed update, but not after a user has aborted a canary."""
    row = view.revision_row(service.id, service.revision) if was_rolled_back(service) else None
    return row is not None and row.who == "reconciler"


def _examine_runs(service: api.Service) -> Iterator[api.Problem]:
    if text := describe_failed_run(service):
        run = service.schedule.failed_run
        problem = _problem(_RUN, text, 0, run.ended_at_ns)
        problem.episode = run.number
        yield problem
    if text := describe_left_out(service):
        problem = _warning("schedule", text)
        # A run that hangs is reported once, however many times it blocks.
        problem.episode = service.schedule.left_out.after_run + 1
        yield problem


def _examine_backups(view: View, service: api.Service) -> Iterator[api.Problem]:
    """Yield a problem if backups lack some of the service's data, or have nothing to save."""
    spec = view.current_spec(service.id)
    if gap := next((one for one in judge_gaps(view, service) if one.problem), None):
        yield _problem(BACKUP, gap.problem, SERVICE_ALERT_DELAY_NS, summary=gap.summary)
    elif labelled_target(spec) and view.running_tasks(service.id):
        stack = stack_of(spec.annotations.labels)
        if not (rows.of_service(view, service) or rows.of_owner(view, stack)):
            text = "Nothing is backed up, because this service has no volume on its node's disk"
            yield _warning(BACKUP, text, SERVICE_ALERT_DELAY_NS)


def _examine_room(view: View, dataset: api.Dataset) -> Iterator[api.Problem]:
    node = view.node(dataset.node_id)
    if node is None or is_down(node):
        return
    name = node.description.data.full_volumes.get(dataset.generation.id, "")
    if rows.find_volume(dataset, name) is not None:
        summary = (
            f"The {describe_volume(name)} on {hostname_of(node)} is full, so writes to it fail."
        )
        text = (
            f"{summary} Delete some files, or enlarge the disk. See what uses the space with "
            "`swarmctl system df`."
        )
        yield _problem("full", text, summary=summary)


def _describe_worst(judged: Iterable[api.Coverage]) -> Iterator[api.Problem]:
    worst = min((one for one in judged if one.problem), key=lambda c: c.is_warning, default=None)
    if worst is not None:
        # A user who deploys before adding the target, or moves a volume, needs no message.
        delay_ns = SERVICE_ALERT_DELAY_NS if worst.is_warning else 0
        make = _warning if worst.is_warning else _problem
        yield make(BACKUP, worst.problem, delay_ns, summary=worst.summary)


def _examine_failovers(view: View, datasets: Sequence[api.Dataset]) -> Iterator[api.Problem]:
    """Yield one problem for the datasets whose lost writes are still on their old nodes."""
    found = [
        (dataset, failover)
        for dataset in datasets
        for failover in standbys.list_unmerged(view, dataset.failovers)[-1:]
    ]
    if not found:
        return
    found.sort(key=lambda pair: -pair[1].down_at_ns)
    text = " ".join(standbys.describe_failover(view, *pair) for pair in found)
    summary = standbys.summarize_failover(view, *found[0])
    problem = _problem(FAILED_OVER, text, _FAILOVER_ALERT_DELAY_NS, summary=summary)
    problem.incident_id = f"{DOWN}:{found[0][1].old_node_id}"
    # The removal of the latest old generation must not repeat the message of an earlier one.
    problem.episode = max(one.copied_at_ns for row in datasets for one in row.failovers[-1:])
    yield problem


def _examine_standby(view: View, dataset: api.Dataset) -> Iterator[api.Problem]:
    if damage := standbys.describe_damage(view, dataset):
        yield _problem("damage", damage, summary=f"The {rows.describe_dataset(dataset)} is damaged")
    if (shown := judge_standby(view, dataset)).problem:
        make = _problem if shown.is_missing or shown.needs_confirmation else _warning
        problem = make(STANDBY, shown.problem, SERVICE_ALERT_DELAY_NS, summary=shown.summary)
        problem.incident_id = _blame_node(view, (dataset.node_id, dataset.standby_node_id))
        yield problem


def _examine_transfer(view: View, transfer: api.Transfer, now_ns: int) -> Iterator[api.Problem]:
    kind, what = kind_name(transfer), describe_transfer(transfer)
    if not has_ended(transfer):
        age_ns = now_ns - transfer.meta.created_at_ns
        if age_ns > _TRANSFER_ALERT_DELAY_NS:
            text = f"The {what} began {human_duration(age_ns).lower()} ago, and hasn't ended"
            yield _warning(f"slow-{kind}", text)
    elif transfer.error and not transfer.cancelled and _is_news(view, transfer):
        summary = f"The {what} failed."
        text = f"{summary} {transfer.error}"
        problem = _problem(kind, text, 0, transfer.ended_at_ns, summary=summary)
        # The message about the node has promised a failover, so its failure is news.
        if transfer.kind != api.TRANSFER_KIND_FAILOVER:
            problem.incident_id = _blame_node(view, (transfer.node_id, transfer.to_node_id))
        yield problem


def _is_news(view: View, failed: api.Transfer) -> bool:
    """Return False if the failure has another problem, or no longer matters."""
    if is_backup(failed):
        dataset = view.get(api.Dataset, failed.dataset_id)
        # Data with planned backups has its own problem, which lasts until a backup succeeds.
        return policy_of(view, specs_of_owner(view, dataset) if dataset else ()) is None
    node = view.node(failed.node_id) or api.Node()
    if failed.by_drain:
        return any(row.id == failed.dataset_id for row in find_unmoved(view, node))
    if failed.kind == api.TRANSFER_KIND_FAILOVER:
        return is_down(node) and failed.ended_at_ns >= node.status.changed_at_ns
    # A user waits for each import, and a mistyped folder must not alarm anybody else.
    return failed.kind != api.TRANSFER_KIND_IMPORT


def _examine_tasks(view: View, service: api.Service, now_ns: int) -> api.Problem | None:
    """Return the worst reason why the service lacks tasks.

    All reasons share one id, so that a service isn't reported as resolved when its reason changes.
    """
    spec = view.current_spec(service.id)
    if is_scaled_to_zero(spec) or is_idle(service):
        return None
    criteria = criteria_of(view, service, now_ns)
    if is_global_without_tasks(view, service) and (problem := _examine_global(view, criteria)):
        return problem
    # Most replicas of a large service are fine, and this skips them cheaply.
    done = api.TASK_STATE_COMPLETE if criteria.must_complete else api.TASK_STATE_SHUTDOWN
    fine, is_advisory = (api.TASK_STATE_RUNNING, done), spec.task.container.health_is_advisory
    keys = dict.fromkeys(
        slot_key(task)
        for task in view.tasks_of_service(service.id)
        if task.failures or task.status.state not in fine or (is_advisory and runs_unhealthy(task))
    )
    replicas = [judge_replica(criteria, list(view.tasks_of_slot(*key))) for key in keys]
    for replica in replicas:
        # A container from `swarmctl run` may end in any way.
        is_over = replica.state is ReplicaState.GIVEN_UP and is_container(spec)
        if replica.is_broken and not is_over:
            return _describe_broken(view, replica)
    if waiting := [replica.task for replica in replicas if needs_node(replica.task)]:
        return _describe_unplaced(view, service, waiting)
    for replica in replicas:
        if wait := sole_writers.describe_wait(view, replica.task):
            text = f"{_name_task(view, replica.task)} {wait}"
            summary = (
                f"{_name_task(view, replica.task)} waits, because its old task may still write"
            )
            problem = _problem(TASKS, text, SERVICE_ALERT_DELAY_NS, summary=summary)
            tasks = view.tasks_of_slot(*slot_key(replica.task))
            problem.incident_id = _blame_node(view, (task.node_id for task in tasks))
            return problem
    if service.held and not _waits_for_updates(view, service):
        awaited = " and ".join(map(describe_wait, waited_for(view, service))) or "its dependencies"
        return _warning(TASKS, f"This service waits for {awaited}", SERVICE_ALERT_DELAY_NS)
    starting = [replica.task for replica in replicas if _is_late(spec, replica, now_ns)]
    if not starting:
        return None
    task = min(starting, key=lambda task: (not task.status.err, task.meta.created_at_ns))
    summary = f"{_count_tasks(starting)} not running yet."
    text = (
        f"{summary} {_name_task(view, task)} is "
        f"{TASK_STATE.name_of(task.status.state)} on {view.node_name(task.node_id)}"
    )
    if task.status.err:
        text += f", and waits: {ellipsis(task.status.err, _ERROR_WIDTH_MAX)}"
    since_ns = max(task.meta.created_at_ns, task.start_after_ns)
    return _warning(TASKS, text, SERVICE_ALERT_DELAY_NS, since_ns, summary=summary)


def _examine_global(view: View, criteria: Criteria) -> api.Problem | None:
    """Return a problem if no node can run a global service, unless that is meant."""
    shown = criteria.view
    tasks = view.tasks_of_service(shown.service.id)
    desired = list(filter(is_desired_running, tasks))
    if desired and all(map(criteria.is_node_down, desired)):
        names = sorted({view.node_name(task.node_id) for task in desired})
        text = f"No task of this service runs without {join_names(names)}"
    elif shown.no_node and (
        is_server(shown.spec) or judge_service(criteria, tasks).phase is Phase.UNPLACED
    ):
        text = f"No node can take a new task of this service: {shown.no_node}"
    else:
        return None
    problem = _problem(TASKS, text, SERVICE_ALERT_DELAY_NS)
    problem.incident_id = _blame_node(view, (task.node_id for task in desired))
    return problem


def _describe_broken(view: View, replica: Replica) -> api.Problem:
    task, failures = replica.failure or replica.task, replica.streak.failures
    text = f"{_name_task(view, task)} failed"
    if failures > 1:
        # Only the kept tasks show exits with code 0, so those have no exact count and no start.
        text += f" {failures:,} times in a row" if replica.streak.since_ns else " repeatedly"
    if replica.state is ReplicaState.UNHEALTHY:
        task = replica.task
        text = f"{_name_task(view, task)} fails its health check on {view.node_name(task.node_id)}"
    elif replica.failure is not None:
        error = ellipsis(why_ended(task.status), _ERROR_WIDTH_MAX)
        text += f"{', last' if failures > 1 else ''} on {view.node_name(task.node_id)}: {error}"
    whole = f"{text}. It isn't restarted" if replica.state is ReplicaState.GIVEN_UP else text
    problem = _problem(TASKS, whole, SERVICE_ALERT_DELAY_NS, replica.streak.since_ns, summary=text)
    problem.task_id = task.id
    return problem


def _describe_unplaced(
    view: View, service: api.Service, waiting: Sequence[api.Task]
) -> api.Problem:
    stranded = [view.task(task.stranded_id) for task in waiting]
    reason, cause_id = service.pending.message, ""
    if all(stranded) and stranded[0] is not None:
        cause_id = f"{DOWN}:{stranded[0].node_id}"
        # The scheduler's count adds nothing, because the rest of the message names the node.
        if service.pending.filters == [Reason.NOT_AVAILABLE]:
            reason = service.pending.advice or reason
    summary = f"{_count_tasks(waiting)} without a node"
    text = f"{summary}{reason and ': '}{reason}"
    # The tasks' age doesn't date the problem, because each deployment replaces them.
    problem = (_problem if reason else _warning)(
        TASKS, text, SERVICE_ALERT_DELAY_NS, summary=summary
    )
    problem.cause_id = problem.incident_id = cause_id
    if not cause_id and Reason.NOT_AVAILABLE in service.pending.filters:
        # After a drain, the dead node's problem no longer names the service. The standby's does.
        for row in rows.of_service(view, service):
            if standbys.needs_confirmation(view, row):
                problem.cause_id = _data_problem_id(STANDBY, row.owner.name)
                problem.incident_id = _blame_node(view, [row.node_id])
    return problem


def _waits_for_updates(view: View, service: api.Service) -> bool:
    """Return True if the old version runs, and only waits for updates that are going well."""
    others = (view.service_by_name(each.service_name) for each in waited_for(view, service))
    return bool(service.stable_revision) and all(
        other is not None
        and other.stable_revision
        and not (is_paused(other) or was_rolled_back(other))
        for other in others
    )


def _is_late(spec: api.ServiceSpec, replica: Replica, now_ns: int) -> bool:
    """Return True if the replica is starting, and should be running by now."""
    task = replica.task
    if replica.state is not ReplicaState.STARTING or task.status.state >= api.TASK_STATE_RUNNING:
        return False
    is_due = task.start_after_ns <= now_ns and not is_container(spec)
    return is_due or task.desired_state == api.TASK_STATE_RUNNING


def _count_tasks(tasks: Sequence[api.Task]) -> str:
    return "1 task is" if len(tasks) == 1 else f"{len(tasks)} tasks are"


def _name_task(view: View, task: api.Task) -> str:
    return f"{task.service_name}.{task.slot or view.node_name(task.node_id)}"
