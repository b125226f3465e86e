"""Tests that a stack is deployed and removed atomically."""

import itertools
import random
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.manager.core.controlapi.secrets import stack_versions
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import releases, stack
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.orchestrator.updates.depends_on import find_cycle
from swarm.manager.core.store import RandomIds, Store, redacted
from swarm.model.messages import copy_with
from swarm.model.stacks.project_files import PATH_LABEL, files_image_name, sent_file_name
from tests.support.cores.store import commit, try_commit


class StackStore:
    def __init__(self) -> None:
        self.store = Store(check_mutation=True)
        self.ids = RandomIds(random.Random(1).getrandbits)
        self.logins: dict[str, str] = {}

    def deploy(self, *parts, name="s", prune=False):
        request = api.DeployStackRequest(name=name, prune=prune, registry_auths=self.logins)
        for part in parts:
            kinds = {
                api.ServiceSpec: "services",
                api.SecretSpec: "secrets",
                api.ConfigSpec: "configs",
                api.NetworkSpec: "networks",
            }
            getattr(request, kinds[type(part)]).append(part)
        transaction, changes = stack.deploy(self.store, request, self.ids, 0, "me")
        commit(self.store, transaction)
        return [(c.name, c.action) for c in changes]

    def remove(self, name="s"):
        transaction, changes = stack.remove(self.store, name, "me")
        commit(self.store, transaction)
        return [(c.name, c.action) for c in changes]


@pytest.fixture
def cluster(monkeypatch) -> StackStore:
    # With a short history, old secrets expire after a few deployments.
    monkeypatch.setattr(releases, "KEPT_RELEASES", 2)
    return StackStore()


def spec(name, *, image="x", secrets=(), needs=()):
    references = [api.SecretReference(secret_name=secret) for secret in secrets]
    made = api.ServiceSpec(
        annotations=api.Annotations(name=name),
        task=api.TaskSpec(container=api.ContainerSpec(image=image, secrets=references)),
        depends_on=[api.ServiceDependency(service_name=other) for other in needs],
    )
    made.replicated.replicas = 1
    return made


def secret(name, data=b"hush"):
    return api.SecretSpec(annotations=api.Annotations(name=name), data=data)


CREATED, UPDATED = api.STACK_ACTION_CREATED, api.STACK_ACTION_UPDATED
UNCHANGED, REMOVED = api.STACK_ACTION_UNCHANGED, api.STACK_ACTION_REMOVED


@pytest.mark.parametrize(("image", "action"), [("x", UNCHANGED), ("new", UPDATED)])
def test_dependent_restarts_only_with_its_own_dependency(cluster, image, action):
    web, proxy = spec("s_web", needs=["s_db"]), spec("s_proxy", needs=["s_web"])
    web.depends_on[0].restart = proxy.depends_on[0].restart = True
    others = web, proxy, spec("s_log", needs=["s_db"])
    cluster.deploy(spec("s_db"), *others)
    done = dict(cluster.deploy(spec("s_db", image=image), *others))
    assert done == {"s_db": action, "s_web": action, "s_proxy": UNCHANGED, "s_log": UNCHANGED}
    assert {*dict(cluster.deploy(spec("s_db", image=image), *others)).values()} == {UNCHANGED}


def test_services_use_secrets_of_the_same_deployment(cluster):
    done = cluster.deploy(secret("s_key"), spec("s_web", secrets=["s_key"]))
    assert done == [("s_key", CREATED), ("s_web", CREATED)]
    web = cluster.store.service_by_name("s_web")
    (reference,) = cluster.store.spec(web.id, 1).task.container.secrets
    assert reference.secret_id == cluster.store.get_by_name(api.Secret, "s_key").id


def following(name: str, target: str, version: int) -> api.ServiceSpec:
    """Return a service whose volume follows ./app, which has the file `a` in a secret."""
    made, image = spec(name), f"{files_image_name('s', './app')}@sha256:{version:064x}"
    mounts, labels = made.task.container.mounts, {PATH_LABEL: "./app"}
    mounts.add(type=api.MOUNT_TYPE_VOLUME, source="s_app", target=target, volume_labels=labels)
    mounts.add(type=api.MOUNT_TYPE_IMAGE, source=image, target=f"/.swarm{target}", read_only=True)
    file = api.FileTarget(name=f"/.swarm{target}/a")
    made.task.container.secrets.add(secret_name="s_a", file=file)
    return made


def test_services_of_a_volume_get_its_files_together(cluster):
    web, worker = following("s_web", "/www", 1), following("s_worker", "/app", 1)
    cluster.deploy(secret("s_a"), web, worker, spec("s_db"))
    assert cluster.deploy(secret("s_a"), web) == [("s_a", UNCHANGED), ("s_web", UNCHANGED)]
    edited = secret("s_a", b"edited")
    assert ("s_worker", UPDATED) in cluster.deploy(edited, following("s_web", "/www", 2))
    done = cluster.deploy(edited, following("s_web", "/www", 2), following("s_worker", "/app", 2))
    assert {action for _, action in done} == {UNCHANGED}


def test_secret_of_a_stack_may_be_empty(cluster):
    parts = [secret("s_key", b""), spec("s_web", secrets=["s_key"])]
    assert cluster.deploy(*parts) == [("s_key", CREATED), ("s_web", CREATED)]
    assert cluster.deploy(*parts) == [("s_key", UNCHANGED), ("s_web", UNCHANGED)]


def test_identical_redeploy_changes_nothing(cluster):
    parts = [secret("s_key"), spec("s_web", secrets=["s_key"])]
    cluster.deploy(*parts)
    revision = cluster.store.store_version
    assert cluster.deploy(*parts) == [("s_key", UNCHANGED), ("s_web", UNCHANGED)]
    assert cluster.store.service_by_name("s_web").revision == 1
    assert cluster.store.store_version <= revision + 1


def test_deploy_updates_changes_and_prunes_on_request(cluster):
    cluster.deploy(spec("s_web"), spec("s_db"))
    assert cluster.deploy(spec("s_web", image="y")) == [("s_web", UPDATED)]
    assert cluster.store.service_by_name("s_db") is not None
    assert cluster.deploy(spec("s_web", image="y"), prune=True) == [
        ("s_db", REMOVED),
        ("s_web", UNCHANGED),
    ]
    assert cluster.store.service_by_name("s_db") is None


def test_renamed_service_gets_port_of_pruned_service(cluster):
    old, new = spec("s_web"), spec("s_front")
    for made in (old, new):
        made.endpoint.ports.add(target_port=80, published_port=8080)
    cluster.deploy(old)
    assert cluster.deploy(new, prune=True) == [("s_web", REMOVED), ("s_front", CREATED)]
    assert cluster.store.service_by_name("s_front").ports[0].published_port == 8080


def test_a_port_goes_from_one_service_to_another(cluster):
    web, proxy = spec("s_web"), spec("s_proxy")
    web.endpoint.ports.add(target_port=80, published_port=8080)
    cluster.deploy(web)
    proxy.endpoint.ports.extend(web.endpoint.ports)
    assert cluster.deploy(proxy, spec("s_web")) == [("s_proxy", CREATED), ("s_web", UPDATED)]
    assert cluster.store.service_by_name("s_proxy").ports[0].published_port == 8080


@pytest.mark.parametrize("order", list(itertools.permutations("abc")))
def test_ports_move_up_from_one_service_to_the_next(cluster, order):
    def publishing(first):
        made = {name: spec(f"s_{name}") for name in "abc"}
        for number, name in enumerate("abc", first):
            made[name].endpoint.ports.add(target_port=80, published_port=number)
        return [made[name] for name in order]

    cluster.deploy(*publishing(8080))
    assert cluster.deploy(*publishing(8081)) == [(f"s_{name}", UPDATED) for name in order]
    assert cluster.store.service_by_name("s_a").ports[0].published_port == 8081


@pytest.mark.parametrize("mode", [api.PUBLISH_MODE_INGRESS, api.PUBLISH_MODE_HOST])
def test_services_swap_their_ports(cluster, mode):
    def publishing(numbers):
        made = [spec(f"s_{name}") for name in "abc"]
        for service_spec, number in zip(made, numbers, strict=True):
            service_spec.endpoint.ports.add(target_port=80, published_port=number)
        made[0].endpoint.ports[0].publish_mode = mode
        return made

    cluster.deploy(*publishing([1, 2, 3]))
    assert len(cluster.deploy(*publishing([2, 3, 1]))) == 3
    names = [f"s_{name}" for name in "abc"]
    ports = [cluster.store.service_by_name(name).ports[0].published_port for name in names]
    assert ports == [2, 3, 1]
    with pytest.raises(InvalidRequest, match="service s_a: port '1' is already in use by service"):
        cluster.deploy(*publishing([1, 3, 1]))


def test_one_invalid_part_rejects_the_whole_stack(cluster):
    with pytest.raises(InvalidRequest, match="service s_db: image reference must be provided"):
        cluster.deploy(secret("s_key"), spec("s_web"), spec("s_db", image=""))
    assert not list(cluster.store.services())
    assert not list(cluster.store.rows(api.Secret))


@pytest.mark.parametrize(
    ("parts", "said"),
    [
        ([spec("s_a", needs=["s_b"])], "service s_a depends on s_b, which doesn't exist"),
        (
            [spec("s_a", needs=["s_b"]), spec("s_b", needs=["s_a"])],
            "services depend on each other in a circle: s_a -> s_b -> s_a",
        ),
        ([spec("s_a", secrets=["none"])], "secret not found: none"),
    ],
)  # fmt: skip
def test_stack_that_can_never_start_is_rejected(cluster, parts, said):
    with pytest.raises(InvalidRequest, match=said):
        cluster.deploy(*parts)


def test_cycle_with_earlier_deployment_is_rejected(cluster):
    cluster.deploy(spec("s_db"), spec("s_a", needs=["s_db"]), spec("s_b", needs=["s_a"]))
    with pytest.raises(
        InvalidRequest, match="services depend on each other in a circle: s_a -> s_b -> s_a"
    ):
        cluster.deploy(spec("s_a", needs=["s_b"]))
    cluster.deploy(spec("s_a", needs=["s_db"]), spec("s_db", needs=[]), prune=True)
    cluster.deploy(spec("s_db"), spec("s_a", needs=["s_db"]))


def secrets_of(cluster) -> dict[str, bytes]:
    return {row.spec.annotations.name: row.spec.data for row in cluster.store.rows(api.Secret)}


def test_changed_secret_gets_new_version_and_updates_users(cluster):
    web = spec("s_web", secrets=["s_key"])
    cluster.deploy(secret("s_key"), web)
    done = cluster.deploy(secret("s_key", b"other"), web)
    assert done == [("s_key_v2", CREATED), ("s_web", UPDATED)]
    row = cluster.store.service_by_name("s_web")
    (reference,) = cluster.store.spec(row.id, row.revision).task.container.secrets
    assert (reference.secret_name, reference.file.name) == ("s_key_v2", "s_key")
    assert cluster.deploy(secret("s_key", b"other"), web) == [
        ("s_key_v2", UNCHANGED),
        ("s_web", UNCHANGED),
    ]


def test_unused_secret_versions_are_pruned_by_next_version(cluster):
    web = spec("s_web", secrets=["s_key"])
    for data in (b"1", b"2", b"3"):
        cluster.deploy(secret("s_key", data), web)
    assert secrets_of(cluster) == {"s_key_v2": b"2", "s_key_v3": b"3"}
    cluster.deploy(secret("s_key", b"2"), web)
    cluster.deploy(secret("s_key", b"4"), web)
    assert secrets_of(cluster) == {"s_key_v2": b"2", "s_key_v4": b"4"}
    cluster.remove()
    assert not secrets_of(cluster)


def test_deleted_files_of_a_project_are_pruned(cluster):
    names = [sent_file_name("s", f"./site/{number}") for number in range(4)]
    for name in names:
        cluster.deploy(secret(name), secret("s_own"), spec("s_web", secrets=[name]))
    cluster.deploy(spec("s_other"))
    assert secrets_of(cluster).keys() == {"s_own", *names[-2:]}


def test_a_secret_that_a_rollback_needs_stays(cluster):
    cluster.deploy(secret("s_key"), spec("s_web", secrets=["s_key"]))
    cluster.deploy(secret("s_key"), spec("s_web"))
    for data in (b"1", b"2"):
        cluster.deploy(secret("s_key", data), spec("s_web"))
    assert secrets_of(cluster) == {"s_key": b"hush", "s_key_v3": b"2"}
    web = cluster.store.service_by_name("s_web")
    commit(cluster.store, service.rollback(cluster.store, web.id, web.meta.version, 0, "me"))


def test_secret_version_referenced_by_name_is_kept(cluster):
    cluster.deploy(secret("s_key"))
    cluster.deploy(secret("s_key", b"1"))
    cluster.deploy(secret("s_key", b"2"), spec("s_web", secrets=["s_key_v2"]))
    assert secrets_of(cluster) == {"s_key_v2": b"1", "s_key_v3": b"2"}


def test_new_secret_version_skips_names_in_use(cluster):
    cluster.deploy(secret("s_key"), secret("s_key_v2"))
    cluster.deploy(secret("s_key", b"other"), secret("s_key_v2"))
    cluster.deploy(secret("s_key_v2", b"more"))
    assert secrets_of(cluster) == {"s_key_v3": b"other", "s_key_v2_v2": b"more"}


def test_versioned_secret_name_fits_the_length_limit(cluster):
    long = "s" * 64
    cluster.deploy(secret(long))
    cluster.deploy(secret(long, b"other"))
    assert secrets_of(cluster) == {"s" * 61 + "_v2": b"other"}


def test_service_outside_the_stack_is_not_touched(cluster):
    commit(cluster.store, service.create(cluster.store, spec("s_web"), cluster.ids, "me"))
    with pytest.raises(InvalidRequest, match="already exists and is not part of a stack"):
        cluster.deploy(spec("s_web", image="y"))


def test_stack_rm_removes_only_its_services_and_secrets(cluster):
    cluster.deploy(secret("s_key"), spec("s_web", secrets=["s_key"]))
    cluster.deploy(spec("other_web"), name="other")
    assert cluster.remove() == [("s_web", REMOVED), ("s_key", REMOVED)]
    assert [s.name for s in cluster.store.services()] == ["other_web"]
    with pytest.raises(InvalidRequest, match="nothing found in stack: s"):
        cluster.remove()


def test_secret_used_elsewhere_blocks_stack_removal(cluster):
    cluster.deploy(secret("s_key"), spec("s_web", secrets=["s_key"]))
    cluster.deploy(spec("other_web", secrets=["s_key"]), name="other")
    with pytest.raises(InvalidRequest, match="of the stack is still used by"):
        cluster.remove()


def test_a_service_that_depends_on_others_begins_held(cluster):
    cluster.deploy(spec("s_db"), spec("s_web", needs=["s_db"]))
    assert cluster.store.service_by_name("s_web").held
    assert not cluster.store.service_by_name("s_db").held


def test_check_index_rejects_deploy_after_a_change(cluster):
    cluster.deploy(spec("s_web"))
    index = cluster.store.store_version
    cluster.deploy(spec("s_web", image="y"))
    request = api.DeployStackRequest(name="s", services=[spec("s_web")], check_index=index)
    with pytest.raises(InvalidRequest, match=f"since --check-index {index}"):
        stack.deploy(cluster.store, request, cluster.ids, 0, "me")
    request.check_index = cluster.store.store_version
    stack.deploy(cluster.store, request, cluster.ids, 0, "me")


def test_new_login_changes_no_service(cluster) -> None:
    cluster.logins = {"a": "login"}
    cluster.deploy(spec("a"), spec("b"))
    for logins in ({"a": "login"}, {}, {"a": "another"}):
        cluster.logins = logins
        assert cluster.deploy(spec("a")) == [("a", api.STACK_ACTION_UNCHANGED)]
    (login,) = cluster.store.rows(api.RegistryLogin)
    assert (login.registry_auth, redacted(login).registry_auth) == ("another", "")
    cluster.logins = {"a": "x" * (65 << 10)}
    with pytest.raises(InvalidRequest, match="larger than 64 KiB"):
        cluster.deploy(spec("a"))


@pytest.mark.parametrize(("revision", "name"), [(1, "s_key"), (2, "s_key_v2")])
def test_rollback_error_names_removed_and_newest_secret(cluster, revision, name):
    for data in (b"1", b"2", b"3", b"4"):
        cluster.deploy(secret("s_key", data), spec("s_web", secrets=["s_key"]))
    web = cluster.store.service_by_name("s_web")
    with pytest.raises(InvalidRequest) as refused:
        service.rollback(cluster.store, web.id, web.meta.version, 0, "me", to=revision)
    assert refused.value.message == (
        f"Service s_web can't return to revision {revision}: secret {name} was removed "
        "(its newest version is s_key_v4). See its other revisions with `swarmctl history "
        "service s_web`."
    )


def test_two_services_with_one_name_are_rejected(cluster):
    with pytest.raises(InvalidRequest, match="2 services named s_web"):
        cluster.deploy(spec("s_web"), spec("s_web", image="y"))


def test_stack_with_too_many_placeholders_is_rejected(cluster):
    services = [spec(f"s_web{number}") for number in range(17)]
    for each in services:
        each.task.container.env.append("A=" + "{{.Node.ID}}".ljust(4096, "x"))
    with pytest.raises(InvalidRequest, match="69632 characters in total"):
        cluster.deploy(*services)
    assert len(cluster.deploy(*services[:16])) == 16


def test_secret_can_be_repeated_only_with_same_content(cluster):
    assert cluster.deploy(secret("s_key"), secret("s_key")) == [("s_key", CREATED)]
    with pytest.raises(InvalidRequest, match="Two secrets named s_key differ"):
        cluster.deploy(secret("s_key"), secret("s_key", b"other"))


def test_each_stored_secret_is_examined_once(cluster, monkeypatch):
    secrets = [secret(f"s_{number}") for number in range(20)]
    cluster.deploy(*secrets)
    declared_name = Mock(wraps=stack_versions._declared_name)
    monkeypatch.setattr(stack_versions, "_declared_name", declared_name)
    cluster.deploy(*secrets)
    assert declared_name.call_count == len(secrets)


def test_cycle_is_found_in_a_long_chain_of_dependencies():
    names = [f"s{number}" for number in range(2_000)]
    chain = [spec(name, needs=[other]) for name, other in itertools.pairwise(names)]
    assert find_cycle(chain) == []
    assert find_cycle([*chain, spec(names[-1], needs=["s1"])]) == [*names[1:], "s1"]


@pytest.mark.parametrize("name", ["", "my shop", "a/b"])
def test_stack_needs_a_valid_name(cluster, name):
    with pytest.raises(InvalidRequest, match="stack name"):
        cluster.deploy(spec("web"), name=name)


def test_empty_name_removes_no_service_outside_stacks(cluster):
    commit(cluster.store, service.create(cluster.store, spec("web"), cluster.ids, "me"))
    with pytest.raises(InvalidRequest, match="stack name"):
        cluster.remove("")


@pytest.mark.parametrize(
    "part", [secret("shared"), api.NetworkSpec(annotations={"name": "shared"})]
)
def test_only_its_own_stack_redeploys_an_object(cluster, part):
    labelled = copy_with(part)
    labelled.annotations.labels["team"] = "web"
    actions = [cluster.deploy(one) for one in (part, part, labelled)]
    assert actions == [[("shared", action)] for action in (CREATED, UNCHANGED, UPDATED)]
    with pytest.raises(InvalidRequest, match=r"^\w+ shared already exists and is of stack s"):
        cluster.deploy(part, name="other")


def test_stack_cannot_own_the_ingress_network(cluster):
    with pytest.raises(InvalidRequest, match="can't be part of a stack"):
        cluster.deploy(api.NetworkSpec(annotations={"name": "ingress"}, ingress=True))


def test_old_secret_stays_while_another_stack_uses_it(cluster):
    cluster.deploy(secret("s_key"))
    commit(
        cluster.store,
        service.create(cluster.store, spec("cron", secrets=["s_key"]), cluster.ids, "me"),
    )
    assert cluster.deploy(secret("s_key", b"new")) == [("s_key_v2", CREATED)]


def test_deployment_fails_if_its_secret_is_removed_meanwhile(cluster):
    cluster.deploy(secret("key"), name="other")
    request = api.DeployStackRequest(name="s", services=[spec("web", secrets=["key"])])
    late, _ = stack.deploy(cluster.store, request, cluster.ids, 0, "me")
    cluster.remove("other")
    try_commit(cluster.store, late)
    assert not cluster.store.services()


@pytest.mark.parametrize(("target", "path"), [("", "site"), ("/etc/site", "/etc/site")])
def test_new_version_of_a_config_keeps_its_path(cluster, target, path):
    web = spec("web")
    web.task.container.configs.add(config_name="site", file={"name": target})
    for data in (b"old", b"new"):
        cluster.deploy(api.ConfigSpec(annotations={"name": "site"}, data=data), web)
    deployed = cluster.store.current_spec(cluster.store.service_by_name("web").id)
    (config,) = deployed.task.container.configs
    assert (config.config_name, config.file.name) == ("site_v2", path)


def test_update_without_a_login_keeps_the_old_one(cluster):
    cluster.logins["web"] = "login"
    cluster.deploy(spec("web"))
    cluster.logins.clear()
    cluster.deploy(spec("web", image="y"))
    assert [row.registry_auth for row in cluster.store.rows(api.RegistryLogin)] == ["login"]
