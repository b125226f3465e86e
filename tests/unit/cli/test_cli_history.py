"""Tests for `swarmctl history service`, `stack history` and `service rollback --to`."""

import json
import time

import pytest

from swarm import api
from swarm.client.operations.history import describe_revision, find_differences
from swarm.client.operations.plans import diff_specs
from swarm.model.calls.acting import ACTS_FOR, describe_author
from swarm.model.docker.service import service_spec_to_json
from swarm.model.stacks.stacks import IMAGE_LABEL

NS = 1_000_000_000


def spec(image: str = "nginx:1", replicas: int = 1, *env: str) -> api.ServiceSpec:
    made = api.ServiceSpec(annotations=api.Annotations(name="web"))
    made.task.container.image = image
    made.task.container.env.extend(env)
    made.replicated.replicas = replicas
    return made


@pytest.fixture
def web(cluster):
    service = cluster.create(spec())
    service.revision = 3
    specs = [("uid 0", spec()), ("ann", spec("nginx:2", 3, "A=1")), ("reconciler", spec())]
    cluster.history[service.id] = [
        api.ServiceRevision(
            revision=number,
            spec=one,
            who=who,
            meta=api.Meta(created_at_ns=time.time_ns() - (5 - number) * 60 * NS),
        )
        for number, (who, one) in enumerate(specs, start=1)
    ]
    return service


def test_history_shows_author_time_and_change(manager, web, swarmctl) -> None:
    shown = swarmctl("history", "service", "web", "--no-trunc")
    assert shown.out == (
        "REVISION   CREATED         CREATED BY                   CHANGES\n"
        "3 *        2 minutes ago   swarm (automatic rollback)   as revision 1: "
        "~ Image: nginx:2 -> nginx:1; ~ Mode.Replicated.Replicas: 3 -> 1; - Env.A\n"
        "2          3 minutes ago   ann                          "
        "~ Image: nginx:1 -> nginx:2; ~ Mode.Replicated.Replicas: 1 -> 3; + Env.A\n"
        "1          4 minutes ago   uid 0                        created\n"
    )
    assert swarmctl("history", "service", "-q", "web").out == "3\n2\n1\n"
    dated = swarmctl("history", "service", "--format", "table {{.CreatedAt}}", "web").out
    assert dated.startswith("CREATED AT\n20")
    newest = json.loads(
        swarmctl("history", "service", "--format", "json", "web").out.split("\n")[0]
    )
    assert (newest["Revision"], newest["Current"]) == (3, True)
    missing = swarmctl("history", "service", "nosuch")
    assert (missing.code, missing.err) == (1, "Error: no such service: nosuch\n")


def test_rollback_to_a_revision(manager, cluster, web, swarmctl) -> None:
    cluster.previous[web.id] = spec("nginx:2")
    result = swarmctl("service", "rollback", "--to", "2", "--detach", "web")
    assert result.code == 0, result
    asked = next(r for r in manager.requests if hasattr(r, "rollback_to"))
    assert (asked.rollback, asked.rollback_to) == (True, 2)
    bad = swarmctl("service", "rollback", "--to", "0", "web")
    assert bad.code == 125
    assert bad.err.startswith('invalid argument "0" for "--to" flag: revisions are counted from 1')


def test_spec_diff_uses_api_field_names() -> None:
    old, new = spec("a", 1, "A=1", "B=2"), spec("a", 1, "B=2", "C=3")
    old.task.resources.reservations.nano_cpus = NS // 2
    new.task.resources.reservations.nano_cpus = 2 * NS
    new.update.monitor_ns = 5 * NS
    new.update.parallelism = 1
    texts = [str(d) for d in diff_specs(service_spec_to_json(old), service_spec_to_json(new))]
    assert "- ContainerSpec.Env: A=1" in texts
    assert "+ ContainerSpec.Env: C=3" in texts
    assert "~ Resources.Reservations.NanoCPUs: 0.5 -> 2" in texts
    assert "+ UpdateConfig.Monitor: 5s" in texts
    assert diff_specs(service_spec_to_json(old), service_spec_to_json(old)) == []


def test_history_shows_no_internal_details() -> None:
    def deployed(tag: str, digit: str) -> api.ServiceSpec:
        made = spec(f"app:{tag}@sha256:{digit * 64}")
        made.annotations.labels[IMAGE_LABEL] = f"app:{tag}"
        made.task.force_update = int(digit)
        return made

    first = [api.ServiceRevision(spec=deployed("1", "1"))]
    others = (api.ServiceRevision(spec=deployed(tag, "2")) for tag in "21")
    assert [describe_revision(other, first) for other in others] == [
        "~ Image: app:1 -> app:2",
        "~ Image: app:1@111111111111 -> app:1@222222222222",
    ]


def test_stack_history_shows_results_and_changes(manager_class, start, monkeypatch, swarmctl):
    def release(number, state, action, reason="", **fields) -> api.ReleaseView:
        result = api.ReleaseResult(state=state, reason=reason)
        meta = api.Meta(created_at_ns=time.time_ns() - 120 * NS)
        row = api.Release(stack="s", number=number, who="ann", meta=meta, result=result, **fields)
        before, after = spec(f"app:{number - 1}"), spec(f"app:{number}")
        changes = [
            api.StackChange(name=name, action=action, before=before, after=after)
            for name in ("s_job", "s_web")
        ]
        return api.ReleaseView(release=row, changes=changes)

    views = [
        release(1, api.RELEASE_STATE_SUCCEEDED, api.STACK_ACTION_CREATED),
        release(2, api.RELEASE_STATE_FAILED, api.STACK_ACTION_UPDATED, "s_job failed"),
        release(3, api.RELEASE_STATE_IN_PROGRESS, api.STACK_ACTION_REMOVED, rollback_to=1),
    ]
    views[0].is_serving = True
    views[0].release.commit.MergeFrom(api.GitCommit(id="3f2a81c9", subject="Add"))
    answer = api.StackHistoryResponse(releases=views)
    monkeypatch.setattr(manager_class, "StackHistory", lambda *_: answer)
    assert swarmctl("-H", start().host, "stack", "history", "s").out == (
        "RELEASE   STATUS        COMMIT          CREATED         CREATED BY   "
        "RESULT                 CHANGES\n"
        "3         starting                      2 minutes ago   ann          "
        "in progress            rollback to 1; job, web: removed\n"
        "2         not serving                   2 minutes ago   ann          "
        "failed: s_job failed   job, web: ~ Image: app:1 -> app:2\n"
        '1         serving       3f2a81c "Add"   2 minutes ago   ann          '
        "succeeded              job, web: created\n"
    )


@pytest.mark.parametrize(
    ("environment", "author"),
    [
        ({"USER": "root"}, "root"),
        ({"USER": "root", "SSH_CONNECTION": "10.0.0.7 5555 10.0.0.1 22"}, "root from 10.0.0.7"),
        ({"USER": "root", "SUDO_USER": "anna"}, "root for anna"),
        ({"SUDO_USER": "anna", "SWARM_USER": "Zoë Lee"}, "root for Zo__Lee"),
        ({"SWARM_USER": "x" * 200}, "root for " + "x" * 128),
    ],
)
def test_author_names_the_person_behind_root(
    manager_class, start, monkeypatch, swarmctl, environment, author
) -> None:
    def list_services(_manager, _request, context):
        claimed.append(dict(context.invocation_metadata()).get(ACTS_FOR, ""))
        return api.ListServicesResponse()

    claimed: list[str] = []
    monkeypatch.setattr(manager_class, "ListServices", list_services)
    for name in ("USER", "SUDO_USER", "SWARM_USER", "SSH_CONNECTION"):
        monkeypatch.setenv(name, environment.get(name, ""))
    assert swarmctl("-H", start().host, "service", "ls").code == 0
    assert describe_author("root", claimed[0]) == author


def test_differences_show_objects_and_lists_without_json():
    old = {"Args": ["a b", "-c"]}
    new = {"Args": ["-c", "a b"], "Mounts": [{"Target": "/d", "Options": {"NoCopy": True}}]}
    assert list(map(str, diff_specs(old, new))) == [
        "~ Args: 'a b' -c -> -c 'a b'",
        "+ Mounts: Options.NoCopy=true,Target=/d",
    ]


def with_passwords(password: str) -> api.ServiceSpec:
    made = spec("app", 1, f"DB_PASSWORD={password}", "SAME=marker")
    container, labels = made.task.container, made.annotations.labels
    container.command[:] = container.args[:] = container.health_check.test[:] = ["CMD", password]
    container.mounts.add(type=api.MOUNT_TYPE_VOLUME, target="/d", volume_options={"o": password})
    container.labels["auth"] = made.task.log_driver.options["token"] = password
    labels["traefik.http.middlewares.a.basicauth.users"] = labels["swarm.snapshot.before"] = (
        password
    )
    labels["traefik.http.routers.a.rule"] = f"Header(`Token`, `{password}`)"
    labels["swarm.canary"] = str(len(password))
    made.domains.add(name="a.org", port=80, passwords={"ann": password})
    return made


def test_first_password_of_a_domain_is_one_difference():
    old = with_passwords("marker")
    old.domains[0].passwords.clear()
    found = find_differences(old, with_passwords("marker"))
    assert list(map(str, found)) == ["+ Domains.a.org.Passwords.ann"]


def test_differences_name_what_has_changed_but_hide_values():
    found = find_differences(with_passwords("marker"), with_passwords("marker2"))
    mount = (
        "ContainerSpec.Mounts: Target=/d,Type=volume,VolumeOptions.DriverConfig.Options.o=(hidden)"
    )
    assert list(map(str, found)) == [
        "~ Domains.a.org.Passwords.ann",
        "~ Labels.swarm.canary: 6 -> 7",
        "~ Labels.swarm.snapshot.before",
        "~ Labels.traefik.http.middlewares.a.basicauth.users",
        "~ Labels.traefik.http.routers.a.rule",
        "~ ContainerSpec.Args",
        "~ ContainerSpec.Command",
        "~ ContainerSpec.Env.DB_PASSWORD",
        "~ ContainerSpec.Healthcheck.Test",
        "~ ContainerSpec.Labels.auth",
        f"- {mount}",
        f"+ {mount}",
        "~ LogDriver.Options.token",
    ]


@pytest.mark.parametrize(
    "command",
    [
        "history service --no-trunc web",
        "stack history --no-trunc s",
        "stack rollback --plan s",
        "stack rollback --plan --format json s",
    ],
)
def test_only_show_values_prints_passwords(manager_class, start, monkeypatch, swarmctl, command):
    old, new = with_passwords("marker"), with_passwords("marker2")
    change = api.StackChange(action=api.STACK_ACTION_UPDATED, before=old, after=new)
    answers = {
        "ServiceHistory": api.ServiceHistoryResponse(revisions=[{"spec": old}, {"spec": new}]),
        "StackHistory": api.StackHistoryResponse(releases=[{"changes": [change]}]),
        "Plan": api.PlanResponse(objects=[{"new_service": new}, {"old_service": old}]),
    }
    for method, answer in answers.items():
        monkeypatch.setattr(manager_class, method, lambda *_, answer=answer: answer)
    words = ["-H", start().host, *command.split()]
    hidden = swarmctl(*words).out
    assert "DB_PASSWORD" in hidden
    assert "marker" not in hidden
    assert "marker2" in swarmctl(*words[:-1], "--show-values", words[-1]).out


def test_events_hide_the_labels_of_containers(manager_class, start, monkeypatch, swarmctl):
    event = api.ClusterEvent(kind="container", attributes={"name": "web", "auth": "marker"})
    monkeypatch.setattr(
        manager_class, "Events", lambda *_: iter([api.EventsResponse(events=[event])])
    )
    assert swarmctl("-H", start().host, "events").out.endswith("(auth=(hidden), name=web)\n")


def test_stack_ls_says_which_release_serves(manager_class, start, monkeypatch, swarmctl):
    labels = ({"labels": {"com.docker.stack.namespace": name}} for name in ("docker", "s"))
    services = api.ListServicesResponse(services=[{"spec": {"annotations": a}} for a in labels])
    good = {"stack": "s", "number": 1, "commit": {"id": "3f2a81c9", "subject": "Add"}}
    bad = {"stack": "s", "number": 2, "result": {"state": api.RELEASE_STATE_FAILED}}
    views = [{"release": good, "is_serving": True}, {"release": bad}]
    monkeypatch.setattr(manager_class, "ListServices", lambda *_: services)
    answer = api.ListReleasesResponse(releases=views)
    monkeypatch.setattr(manager_class, "ListReleases", lambda *_: answer)
    assert swarmctl("-H", start().host, "stack", "ls").out.splitlines() == [
        "NAME      SERVICES   SERVING RELEASE   COMMIT",
        "docker    1                            ",
        's         1          1 (2 failed)      3f2a81c "Add"',
    ]
