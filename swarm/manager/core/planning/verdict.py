"""Sum up a stack in a few lines (docs/design/deployments.md).

A deployment ends with these lines. `explain stack` and the stack's page begin with them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

from swarm import api
from swarm.manager.core.alerts import problems as kinds
from swarm.manager.core.allocator.protections import list_bypasses
from swarm.manager.core.controlapi.networks.certificates import list_uncertified
from swarm.manager.core.controlapi.networks.isolation import is_isolated
from swarm.manager.core.controlapi.ownership import find_source
from swarm.manager.core.controlapi.stacks.release_result import result_of, specs_of
from swarm.manager.core.controlapi.stacks.releases import may_have_changed_data, rollback_target
from swarm.manager.core.controlapi.stacks.serving import (
    describe_fallbacks,
    find_running_releases,
    list_missing_services,
    list_unreleased_services,
)
from swarm.manager.core.controlapi.warnings.services import name_open_ports, warn_of_open_ports
from swarm.manager.core.datasets import rows, snapshots
from swarm.manager.core.datasets.coverage import (
    advise_on_backup,
    advise_on_missed,
    is_missed,
    judge_gaps,
    judge_volumes,
)
from swarm.manager.core.datasets.standbys import describe_takeover, policy_of
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.dns_records import find_strays
from swarm.manager.core.planning.drill import Drill
from swarm.manager.core.store import View
from swarm.manager.core.store.domains import find_protections
from swarm.model.cluster.problems import describe_problem, drop_effects
from swarm.model.failover import COPY_PERIOD_S, OFF, describe_seconds
from swarm.model.messages import copy_with
from swarm.model.networks.domains import is_closed, is_domain
from swarm.model.networks.networks import HOST
from swarm.model.networks.proxy import list_hosts
from swarm.model.services.settings import list_exceptions
from swarm.model.services.sites import describe_answers, list_failed, name_site
from swarm.model.services.updates import awaits_promotion
from swarm.model.stacks.releases import name_release
from swarm.model.text import capitalize, join_names
from swarm.model.time.durations import human_duration
from swarm.model.volumes import short_volume_name

_GOOD, _WEAK, _BAD = api.VERDICT_LEVEL_GOOD, api.VERDICT_LEVEL_WEAK, api.VERDICT_LEVEL_BAD
# A drill copies all rows for each node that runs the stack. This many copies take two seconds.
_DRILLED_ROWS_MAX = 10_000
# More names wouldn't fit into a line.
_NAMES_SHOWN = 3
# The other lines already say what a stack's problems of these kinds mean.
_KINDS_OF_VISITORS = (kinds.TASKS, kinds.UPDATE, kinds.SITE, kinds.CANARY)
_KINDS_OF_DATA = (kinds.STANDBY, kinds.BACKUP, kinds.SNAPSHOT)
_ACCEPTED_LACKS = (snapshots.LackKind.OFF, snapshots.LackKind.UNSUITED)
# The answers to "Survives a dead machine", worst first.
_NO, _BY_HAND, _NOT_YET = "no", "only if you restore or move its data", "not yet"
_ACCEPTED = "no, as you have accepted"
_WITH_FAILOVER, _WITH_GAP = "yes, with a failover", "yes, with a gap"
_ONCE_CONFIRMED = "yes, once you confirm a failover"
_ANSWERS = (_NO, _BY_HAND, _NOT_YET, _ACCEPTED, _ONCE_CONFIRMED, _WITH_FAILOVER, _WITH_GAP)


def judge_stack(
    view: View,
    stack: str,
    health: api.CheckHealthResponse,
    problems: Sequence[api.Problem],
    addresses_by_domain: Mapping[str, Collection[str]],
    begin_drill: Callable[[], Drill],
    now_ns: int,
) -> list[api.VerdictLine]:
    """Return the verdict's lines.

    `health` is the answer of a `HealthCheck`. `problems` are those of the whole cluster that the
    reader may see, worst first. `addresses_by_domain` has what DNS has answered. `begin_drill`
    returns a drill of the stack. It is called last, so it may change `view`.
    """
    releases = find_running_releases(view, stack)
    missing = list_missing_services(view, stack, releases, now_ns)
    visitors = _judge_visitors(view, stack, health, releases, missing, now_ns)
    backups = _judge_backups(view, stack, health.problems, now_ns)
    kept = _judge_snapshots(view, stack)
    exposure = _judge_exposure(view, stack)
    is_complete = bool(releases or not view.releases_of(stack)) and not missing
    survival = _judge_survival(view, stack, problems, begin_drill, is_complete=is_complete)
    unknown = [name for name, found in addresses_by_domain.items() if is_domain(name) and not found]
    if unknown and survival.level == _GOOD and not _needs_no_standby(view, stack):
        # The drill can't see whether these domains lead only to the dead machine.
        names = join_names(sorted(unknown), _NAMES_SHOWN)
        survival = _line(_WEAK, survival.text, f"But DNS gave no address for {names}.")
    covered = (*_KINDS_OF_DATA, *(() if visitors.level == _GOOD else _KINDS_OF_VISITORS))
    for closed in [p for p in problems if (p.stack, kinds.kind_of(p.id)) == (stack, kinds.PORT)][
        :1
    ]:
        level = max(visitors.level, _WEAK if closed.is_warning else _BAD)
        visitors = _line(level, visitors.text, closed.text)
        problems = [problem for problem in problems if problem is not closed]
    if strays := find_strays(view, addresses_by_domain):
        but = f"DNS sends some visitors to {join_names(strays, _NAMES_SHOWN)}, where no node is up."
        visitors = _line(max(visitors.level, _WEAK), visitors.text, but)
    return [
        copy_with(visitors, topic=stack),
        copy_with(survival, topic="Survives a dead machine"),
        copy_with(backups, topic="Last backup"),
        *([copy_with(kept, topic="Snapshots")] if kept else ()),
        copy_with(exposure, topic="Open to the internet"),
        *_sum_up_problems(stack, problems, covered),
    ]


def _line(level: api.VerdictLevel.ValueType, *parts: str, remedy: str = "") -> api.VerdictLine:
    return api.VerdictLine(level=level, text=" ".join(filter(None, parts)), remedy=remedy)


def _judge_visitors(
    view: View,
    stack: str,
    health: api.CheckHealthResponse,
    releases: Sequence[api.Release],
    missing: Sequence[str],
    now_ns: int,
) -> api.VerdictLine:
    """Say whether visitors get answers, from which release, and what became of the newest one."""
    result, failed = health.result, list_failed(health.sites)
    if result.state == api.RELEASE_STATE_UNFINISHED:
        return _line(_WEAK, "is stopped.")
    reasons = [describe_answers(failed)] if failed else []
    if missing:
        verb = "isn't" if len(missing) == 1 else "aren't"
        reasons.append(f"{join_names(missing, _NAMES_SHOWN)} {verb} running")
    newest = next(reversed(view.releases_of(stack)), None)
    outcome = result_of(view, newest, now_ns) if newest else api.ReleaseResult()
    # A user may have repaired the release with `service update` after its result was stored.
    is_repaired = result.state == api.RELEASE_STATE_SUCCEEDED and newest in releases
    is_failed = outcome.state == api.RELEASE_STATE_FAILED and not is_repaired
    services = view.services_of_stack(stack)
    domains = {name for row in services for name in list_hosts(view.current_spec(row.id))}
    uncertified = join_names(list_uncertified(view, domains, now_ns), _NAMES_SHOWN)
    is_running = any(view.running_tasks(row.id) for row in services)
    if reasons:
        head = f"doesn't work, because {' and '.join(reasons)}."
        if health.sites and not failed:
            head += f" Even so, {describe_answers(health.sites)}."
    elif not is_running:
        subject = name_release(newest) if newest else "the stack"
        head = f"{subject} is deployed, and nothing runs now."
    else:
        # A visit accepts any certificate, but a browser doesn't.
        sites = () if uncertified else health.sites
        if newest and is_failed and newest in releases:
            head = _describe_failed_service(releases, newest, outcome.reason, sites)
        else:
            head = _describe_service(releases, newest, sites)
        if names := join_names(list_unreleased_services(view, stack), _NAMES_SHOWN):
            head += f" No release has the present version of {names}."
        head += f" But {uncertified} has no certificate." if uncertified else ""
    if newest and is_failed:
        because = "" if outcome.reason in reasons else f", because {outcome.reason}"
        # The old code would change nothing for visitors while earlier releases serve them.
        undo = _advise_on_rollback(view, newest, needs_code=bool(reasons or newest in releases))
        is_said = is_running and not reasons and newest in releases
        failure = "" if is_said else f"{capitalize(name_release(newest))} has failed{because}."
        return _line(_BAD, head, failure, *describe_fallbacks(view, stack, missing), undo)
    if reasons or uncertified:
        return _line(_BAD, head)
    if any(map(awaits_promotion, services)):
        commands = f"`swarmctl stack promote {stack}` or `swarmctl stack abort {stack}`"
        return _line(_WEAK, head, f"The release waits at a canary. Run {commands}.")
    if result.state == api.RELEASE_STATE_SUCCEEDED:
        return _line(_GOOD, head)
    level = _BAD if result.state == api.RELEASE_STATE_FAILED else _WEAK
    return _line(level, head, f"But {result.reason}.")


def _advise_on_rollback(view: View, failed: api.Release, *, needs_code: bool) -> str:
    """Name the commands that undo a failed release, or return ""."""
    stack, good = failed.stack, rollback_target(view, failed.stack)
    if good is None:
        return ""
    # A rollback changes nothing then. Its specs may differ from the target's, as it keeps domains.
    is_back = failed.rollback_to == good.number or specs_of(view, failed) == specs_of(view, good)
    offers_code = needs_code and not is_back
    advice = [f"To go back, run `swarmctl stack rollback {stack}`."] if offers_code else []
    has_way_back = not failed.with_data and snapshots.can_return_to(view, good)
    if has_way_back and may_have_changed_data(view, good):
        command = f"swarmctl stack rollback --with-data {stack}"
        advice.append(
            f"The code is already that of release {good.number}. To return its data too,"
            if is_back
            else "The release may have changed the data. To undo that too,"
        )
        advice.append(f"run `{command}`.")
    return " ".join(advice)


def _describe_failed_service(
    releases: Sequence[api.Release],
    failed: api.Release,
    reason: str,
    sites: Sequence[api.SiteAnswer],
) -> str:
    """Return one sentence about a release that has failed, although some of its tasks run."""
    earlier = sorted((one for one in releases if one != failed), key=lambda one: one.number)
    partly = f", partly with {' and '.join(map(name_release, earlier))}" if earlier else ""
    urls = join_names(sorted(map(name_site, sites)), _NAMES_SHOWN)
    service = f"the stack still {f'serves {urls}' if urls else 'runs'}{partly}"
    return f"{name_release(failed)} has failed, because {reason}, but {service}."


def _describe_service(
    releases: Sequence[api.Release], newest: api.Release | None, sites: Sequence[api.SiteAnswer]
) -> str:
    """Return a sentence such as "release 11 still serves https://shop.example.com."."""
    oldest_first = sorted(releases, key=lambda release: release.number)
    # Docker's own client records no releases.
    subject = " and ".join(map(name_release, oldest_first)) or "the stack"
    still = " still" if releases and newest not in releases else ""
    # We know that a site serves only if it was visited.
    urls = join_names(sorted(map(name_site, sites)), _NAMES_SHOWN)
    verb = ("serve" if urls else "run") + ("" if len(releases) > 1 else "s")
    return f"{subject}{still} {verb} {urls}".rstrip() + "."


def _needs_no_standby(view: View, stack: str) -> bool:
    """Return True for a preview that hasn't asked for a standby."""
    return bool(find_source(view, stack)) and not _list_excepted(view, stack, "standby")


def _judge_survival(
    view: View,
    stack: str,
    problems: Sequence[api.Problem],
    begin_drill: Callable[[], Drill],
    *,
    is_complete: bool,
) -> api.VerdictLine:
    datasets = rows.of_stack(view, stack)
    for dataset in datasets:
        if takeover := describe_takeover(view, dataset):
            return _line(_BAD, f"{rows.node_name(view, dataset)} is down. The data {takeover}")
    if _needs_no_standby(view, stack):
        return _line(_GOOD, "no, because it is a preview that needs no standby.")
    if {policy_of(view, row).mode for row in datasets} == {OFF} and is_isolated(view, stack):
        return _line(_GOOD, "no, because it is a copy that needs no standby.")
    if len(view.nodes()) == 1:
        remedy = "Add two more machines as managers (docs/how-to/add-and-remove-nodes.md)."
        return _line(_WEAK, "no, because the cluster has only one node.", remedy=remedy)
    wait_ns = max((policy_of(view, row).wait_ns for row in datasets), default=0)
    findings, obstacle = _run_drill(view, stack, begin_drill)
    found = [(one, node) for one, node in findings if not one.spares_some_visitors]
    answer, remedy = (_answer_for(found[0][0]), found[0][0].remedy) if found else ("", "")
    standbys = (p for p in problems if (p.stack, kinds.kind_of(p.id)) == (stack, kinds.STANDBY))
    if (standby := next(standbys, None)) and not (standby.is_warning and answer == _NOT_YET):
        return _line(_WEAK if standby.is_warning else _BAD, f"{_NO}.", standby.text)
    if answer == _NOT_YET:
        text = f"{answer}, because its images or its data are still being copied."
        return _line(_WEAK, text, remedy=remedy)
    if answer in (_NO, _BY_HAND):
        return _line(_WEAK, f"{answer}.", _describe_finding(*found[0]), remedy=remedy)
    # A drill loses only running tasks, so it finds nothing about a service that is down.
    if obstacle or not is_complete:
        return _line(_WEAK, obstacle or "unknown until its services run.")
    text = f"{answer}. {_describe_finding(*found[0])}" if found else "yes."
    if answer in (_ONCE_CONFIRMED, _WITH_FAILOVER):
        when = f" after {describe_seconds(wait_ns)}" if answer == _WITH_FAILOVER else ""
        text = f"{answer}{when}. It would lose about the last {COPY_PERIOD_S:g} s of writes."
    for finding in (one for one, _ in findings if one.spares_some_visitors and not one.accepted):
        but = "But DNS would still send some visitors to the dead machine."
        return _line(_WEAK, text, but, remedy=finding.remedy)
    return _line(_GOOD, text, remedy=remedy)


def _list_excepted(view: View, stack: str, word: str) -> list[str]:
    """Return the services of a preview that have this word in their label swarm.preview.allow."""
    services = view.services_of_stack(stack)
    return sorted(
        row.name for row in services if word in list_exceptions(view.current_spec(row.id))
    )


def _run_drill(
    view: View, stack: str, begin_drill: Callable[[], Drill]
) -> tuple[list[tuple[api.DrillFinding, str]], str]:
    """Return each finding with its lost node, worst first. Or else say why there is no drill."""
    services = view.services_of_stack(stack)
    node_ids = {task.node_id for row in services for task in view.running_tasks(row.id)}
    if (len(node_ids) + 1) * (len(view.tasks()) + len(view.nodes())) > _DRILLED_ROWS_MAX:
        return [], "unknown, because the cluster is large. Run `swarmctl drill`."
    try:
        losses = begin_drill().try_all()
    except InvalidRequest:
        return [], "unknown until the cluster's updates have ended."
    found = ((finding, loss.name) for loss in losses for finding in loss.findings)
    return sorted(found, key=lambda pair: (_ANSWERS.index(_answer_for(pair[0])), pair[1])), ""


def _answer_for(finding: api.DrillFinding) -> str:
    if finding.result == api.DRILL_RESULT_SURVIVES:
        return _ONCE_CONFIRMED if finding.needs_confirmation else _WITH_FAILOVER
    if finding.result == api.DRILL_RESULT_GAP:
        return _WITH_GAP
    if finding.accepted:
        return _ACCEPTED
    if finding.is_temporary:
        return _NOT_YET
    return _BY_HAND if finding.result == api.DRILL_RESULT_NEEDS_RESTORE else _NO


def _describe_finding(finding: api.DrillFinding, node: str) -> str:
    if finding.service_name:
        return f"If {node} dies, that affects {finding.service_name}: {finding.problem}"
    return f"If {node} dies, too few managers are left, and nothing moves to another node."


def _judge_backups(
    view: View, stack: str, problems: Sequence[api.Problem], now_ns: int
) -> api.VerdictLine:
    """Say when all volumes were last backed up, and whether a later backup has failed."""
    if (source := find_source(view, stack)) and not _list_excepted(view, stack, "backups"):
        return _line(_GOOD, f"none, because it is a preview with a clone of the data of {source}.")
    judged: list[api.Coverage] = []
    missed: list[tuple[str, api.Dataset]] = []
    for dataset in rows.of_stack(view, stack):
        for name, coverage in judge_volumes(view, dataset, now_ns).items():
            judged.append(coverage)
            if is_missed(view, dataset, coverage):
                missed.append((short_volume_name(name), dataset))
    gaps = [one for row in view.services_of_stack(stack) for one in judge_gaps(view, row)]
    for gap in (one for one in gaps if one.problem):
        return _line(_BAD, "none is complete.", gap.problem)
    judged += (gap for gap in gaps if all(gap.name != one.name for one in judged))
    wanted = [coverage for coverage in judged if not coverage.is_excluded]
    lacking = [coverage for coverage in wanted if not coverage.last_target]
    level, remedy = _GOOD, ""
    if not wanted:
        text = "none, as its labels ask." if judged else "none, because it has no volume on a node."
    elif missed and len(missed) == len(lacking):
        name, dataset = missed[0]
        age = human_duration(now_ns - dataset.backup.last.taken_at_ns).lower()
        return _line(_BAD, f"{age} ago, but it lacks {name}.", advise_on_missed(dataset))
    elif lacking:
        names = join_names([short_volume_name(one.name) for one in lacking], _NAMES_SHOWN)
        text = "never." if len(lacking) == len(wanted) else f"never for {names}."
        level, remedy = _WEAK, advise_on_backup(lacking[0])
    else:
        oldest = min(wanted, key=lambda coverage: coverage.last.taken_at_ns)
        age = human_duration(now_ns - oldest.last.taken_at_ns).lower()
        text, level = f"{age} ago, in {oldest.last_target}.", _GOOD if oldest.is_recent else _WEAK
    for problem in (one for one in problems if kinds.kind_of(one.id) == kinds.BACKUP):
        return _line(_WEAK if problem.is_warning else _BAD, text, problem.summary)
    return _line(level, text, remedy=remedy)


def _judge_snapshots(view: View, stack: str) -> api.VerdictLine | None:
    """Say whether the data gets snapshots. Return None for a stack that has no data to protect."""
    datasets = [row for row in rows.of_stack(view, stack) if row.node_id]
    for loss in filter(None, (snapshots.describe_loss(view, row) for row in datasets)):
        return _line(_WEAK, loss)
    # A copy's data can be had again from its original.
    if not datasets or is_isolated(view, stack) or find_source(view, stack):
        return None
    lacks = [(row, lack) for row in datasets if (lack := snapshots.find_lack(view, row))]
    if not lacks:
        return _line(_GOOD, "every hour, and before each release.")
    # The user can do nothing about data that is unsuited, so another lack comes first.
    lack = min((lack for _, lack in lacks), key=lambda lack: lack.kind in _ACCEPTED_LACKS)
    names = sorted({short_volume_name(one.name) for row, _ in lacks for one in row.volumes})
    # A full disk or a dead node prevents only new snapshots, and the old ones may still be there.
    has_old = any(snapshots.keeps_snapshots(view, row) for row, _ in lacks)
    text = "no new ones" if has_old else "none"
    text += "." if len(lacks) == len(datasets) else f" of {join_names(names, _NAMES_SHOWN)}."
    return _line(_GOOD if lack.kind in _ACCEPTED_LACKS else _WEAK, text, lack.text, lack.remedy)


def _judge_exposure(view: View, stack: str) -> api.VerdictLine:
    services = view.services_of_stack(stack)
    specs = [view.current_spec(row.id) for row in services]
    is_preview = bool(find_source(view, stack))
    if is_isolated(view, stack) and not is_preview:
        return _line(
            _GOOD, "nothing. It is an isolated copy, which can't reach the outside either."
        )
    served = {one.name for spec in specs for one in spec.domains}
    closed = {name for name in served if is_closed(find_protections(view, name))}
    bypasses = list_bypasses(view, closed)
    closed -= {fault.name for fault in bypasses}
    hosts = sorted({name for spec in specs for name in list_hosts(spec)})
    names = [f"{name} (protected)" if name in closed else name for name in hosts]
    parts = [join_names(names, _NAMES_SHOWN)] if names else []
    if ports := name_open_ports(services):
        parts.append(f"port {join_names(ports, len(ports))}, even behind a firewall such as ufw")
    joined = ((spec, one.network_id) for spec in specs for one in spec.task.networks)
    if unconfined := [spec.annotations.name for spec, network in joined if network == HOST]:
        parts.append(f"each port of {join_names(sorted(unconfined))} that your firewall allows")
    text = f"{', and '.join(parts) or 'nothing'}."
    if is_preview:
        leaving = join_names(_list_excepted(view, stack, "outbound"), _NAMES_SHOWN)
        text += f" {leaving} can reach the outside." if leaving else " It can't reach the outside."
    for fault in bypasses[:1]:
        return _line(_WEAK, text, fault.problem, remedy=fault.remedy)
    return _line(_WEAK if unconfined or warn_of_open_ports(services) else _GOOD, text)


def _sum_up_problems(
    stack: str, problems: Sequence[api.Problem], covered: Sequence[str]
) -> Iterator[api.VerdictLine]:
    others = [
        problem
        for problem in drop_effects(problems)
        if problem.stack != stack or kinds.kind_of(problem.id) not in covered
        if problem.stack == stack or not problem.is_muted
    ]
    if others:
        first = min(others, key=lambda problem: (problem.is_warning, problem.stack != stack))
        topic = "One other problem" if len(others) == 1 else f"{len(others)} other problems"
        text = f"{describe_problem(first, is_brief=True)} See `swarmctl explain cluster`."
        yield api.VerdictLine(topic=topic, text=text, level=_WEAK if first.is_warning else _BAD)
