"""A copy of a stack runs, and shares nothing that the original writes to or is reached by."""

import pytest
from google.protobuf import text_format

from swarm import api
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.controlapi.secrets import secrets_configs
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import stack, stack_copies
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest, Refused
from swarm.model.images.login import Login
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.volumes import FILE_IN_VOLUME, volume_for_path
from tests.support.cores.data_cluster import db
from tests.support.cores.routed_cluster import allow_domains
from tests.support.cores.stacks_with_users import (
    MARKER,
    StacksWithUsers,
    named,
    spec_of,
    stack_request,
)
from tests.support.cores.standby_cluster import StandbyCluster
from tests.support.cores.verdicts import check_stack
from tests.support.hostile.specs import container, label
from tests.support.users import ROOT

NFS = "volume_options {key: 'type' value: 'nfs'}"
DISK = "volume_options {key: 'type' value: 'none'} volume_options {key: 'device' value: '/srv'}"


@pytest.fixture
def cluster() -> StacksWithUsers:
    return StacksWithUsers()


def copy(cluster, caller=ROOT, name="blog", as_name="staging", **fields) -> str:
    """Deploy the copy, and return the warnings."""
    request, warnings = api.CopyStackRequest(stack=name, as_name=as_name, **fields), []

    def build() -> api.Transaction:
        transaction, warnings[:] = stack_copies.copy(
            cluster.store, request, cluster.ids, cluster.now_ns, caller.who
        )
        return transaction

    cluster.call(caller, "CopyStack", request)
    cluster.write(caller, build)
    cluster.pass_time(12)
    return "\n".join(warnings)


def copy_of(cluster, text: str) -> tuple[api.ServiceSpec, str]:
    """Deploy blog_db with these fields, and return the spec of its copy and the warnings."""
    cluster.deploy(ROOT, "blog", spec_of("blog_db", text))
    warnings = copy(cluster)
    return cluster.store.current_spec(cluster.id_of("staging_db")), warnings


def mount(source: str, more: str = "") -> str:
    kind = "BIND" if source.startswith("/") else "VOLUME"
    return container(f"mounts {{type: MOUNT_TYPE_{kind} source: '{source}' target: '/d' {more}}}")


def test_copy_runs_next_to_the_original(cluster):
    needs = "depends_on {service_name: 'blog_db'} endpoint {ports {target_port: 80}}"
    cluster.deploy(ROOT, "blog", spec_of("blog_db", mount("pgdata")), spec_of("blog_web", needs))
    assert copy(cluster) == ""
    web = cluster.store.current_spec(cluster.id_of("staging_web"))
    assert ([one.service_name for one in web.depends_on], web.endpoint.ports) == (
        ["staging_db"],
        [],
    )
    assert cluster.running(cluster.id_of("staging_web"))
    (ours,), (theirs,) = (cluster.task_of(name).volumes for name in ("staging_db", "blog_db"))
    assert (ours.name, ours.dataset_id != theirs.dataset_id) == ("staging_pgdata", True)


@pytest.mark.parametrize(
    ("text", "source", "has_options"),
    [
        (mount("blog_data"), "staging_data", False),
        (mount("{{.Service.Name}}-{{.Task.Slot}}"), "staging_db-{{.Task.Slot}}", False),
        (mount("disk", DISK), "staging_disk", False),
        (mount("disk", f"{DISK} read_only: true"), "staging_disk", False),
        (mount("share", NFS), "staging_share", False),
        (mount("share", "volume_driver: 'rexray'"), "staging_share", False),
        (mount("", NFS), "", False),
        (mount("share", f"{NFS} read_only: true"), "staging_share", True),
    ],
)
def test_volume_of_the_copy_is_its_own(cluster, text, source, has_options):
    spec, warnings = copy_of(cluster, text)
    (found,) = spec.task.container.mounts
    assert (found.source, bool(found.volume_options or found.volume_driver)) == (
        source,
        has_options,
    )
    assert ("empty volume" in warnings) == (source in ("", "staging_share") and not has_options)
    assert found.volume_labels.get(STACK_LABEL) == ("staging" if source else None)


def test_volumes_that_would_merge_are_refused(cluster):
    specs = [spec_of("blog_a", mount("data")), spec_of("blog_b", mount("blog_data"))]
    cluster.deploy(ROOT, "blog", *specs)
    with pytest.raises(FailedPrecondition, match="would both be staging_data"):
        copy(cluster)


def test_folder_with_data_becomes_one_empty_volume(cluster):
    owner = api.DatasetOwner(name="blog", is_stack=True)
    cluster.add_rows(api.Dataset(id="d", owner=owner, volumes=[{"name": "/srv/d"}]))
    reader = spec_of("blog_web", mount("/srv/d/", "read_only: true"))
    cluster.deploy(ROOT, "blog", spec_of("blog_db", mount("/srv/d")), reader)
    assert "empty volume in place of the folder /srv/d" in copy(cluster)
    specs = (cluster.store.current_spec(cluster.id_of(f"staging_{n}")) for n in ("db", "web"))
    (db,), (web,) = (spec.task.container.mounts for spec in specs)
    assert (db.type, db.source) == (api.MOUNT_TYPE_VOLUME, web.source)
    assert (db.read_only, web.read_only) == (False, True)


@pytest.mark.parametrize(("path", "warns"), [("/srv/app.conf", True), ("/etc/localtime", False)])
def test_other_paths_of_the_node_become_read_only(cluster, path, warns):
    spec, warnings = copy_of(cluster, mount(path))
    assert [(one.source, one.read_only) for one in spec.task.container.mounts] == [(path, True)]
    assert (f"can only read {path}" in warnings) == warns


def test_restored_file_and_inner_folder_are_subpaths(cluster):
    paths = [{"name": "/srv/d"}, {"name": "/srv/d/in"}, {"name": "/srv/f", "is_file": True}]
    restored = [{"name": volume_for_path(path, "staging")} for path in ("/srv/d", "/srv/f")]
    binds = (
        f"mounts {{type: MOUNT_TYPE_BIND source: '{p['name']}' target: '/{n}'}}"
        for n, p in enumerate(paths)
    )
    cluster.deploy(ROOT, "blog", spec_of("blog_db", container(" ".join(binds))))
    cluster.add_rows(
        api.Dataset(id="d", owner={"name": "blog", "is_stack": True}, volumes=paths),
        api.Dataset(id="e", owner={"name": "staging", "is_stack": True}, volumes=restored),
    )
    warnings = copy(cluster)
    spec = cluster.store.current_spec(cluster.id_of("staging_db"))
    folder, file = (one["name"] for one in restored)
    found = [(one.source, one.volume_subpath) for one in spec.task.container.mounts]
    assert (found, warnings) == ([(folder, ""), (folder, "in"), (file, FILE_IN_VOLUME)], "")


@pytest.mark.parametrize("allowed", [False, True])
@pytest.mark.parametrize("network", ["blog_net", "other", "host"])
def test_copy_has_internal_networks_unless_asked(cluster, network, allowed):
    joins = f"task {{networks {{network_id: '{network}'}}}}"
    cluster.deploy(ROOT, "blog", spec_of("blog_db", joins), spec_of("blog_web"))
    copy(cluster, allow_outbound=allowed)
    for name in ("staging_db", "staging_web"):
        spec = cluster.store.current_spec(cluster.id_of(name))
        is_closed = [one.internal and not one.implicit for one in spec.task.networks] == [True]
        assert (spec.isolated, is_closed) == (not allowed, not allowed)


@pytest.mark.parametrize("allowed", [False, True])
@pytest.mark.parametrize("path", ["/var/run/docker.sock", "/run/postgresql", "/", "/srv/db.sock"])
def test_copy_has_no_socket_unless_asked(cluster, path, allowed):
    cluster.deploy(ROOT, "blog", spec_of("blog_db", mount(path, "read_only: true")))
    assert (f"runs without {path}" in copy(cluster, allow_outbound=allowed)) != allowed
    mounts = cluster.store.current_spec(cluster.id_of("staging_db")).task.container.mounts
    assert len(mounts) == allowed


def test_copy_has_no_socket_that_a_node_has_reported(cluster):
    cluster.deploy(ROOT, "blog", spec_of("blog_db", mount("/srv/mail", "read_only: true")))
    task = copy_with(cluster.task_of("blog_db"))
    task.status.path_kinds["/srv/mail"] = api.PATH_KIND_SOCKET_FOLDER
    cluster.propose(lambda draft: draft.replace(task))
    assert "runs without /srv/mail" in copy(cluster)


@pytest.mark.parametrize(
    "text",
    [
        "task {networks {network_id: 'other'}}",
        "endpoint {ports {target_port: 80}}",
        "task {log_driver {name: 'syslog'}}",
        mount("/var/run/docker.sock", "read_only: true"),
        mount("/srv/d"),
        mount("share", NFS),
        container("host_pid: true"),
    ],
)
def test_no_update_opens_an_isolated_copy(cluster, text):
    spec = copy_with(copy_of(cluster, "")[0], isolated=False)
    key = cluster.id_of("staging_db")
    service.update(cluster.store, key, 0, spec, "")
    spec.MergeFrom(text_format.Parse(text, api.ServiceSpec()))
    with pytest.raises(FailedPrecondition, match="isolated copy"):
        service.update(cluster.store, key, 0, spec, "")
    spec.annotations.name = "staging_new"
    with pytest.raises(FailedPrecondition, match="isolated copy"):
        service.create(cluster.store, spec, cluster.ids, "")


def test_isolated_copy_joins_no_internal_network_of_others(cluster):
    copy_of(cluster, "")
    theirs = api.NetworkSpec(annotations=named("databases"), internal=True)
    cluster.write(ROOT, lambda: networks.create(cluster.store, theirs, cluster.ids, ""))
    request = api.ConnectNetworkRequest(service_id=cluster.id_of("staging_db"))
    request.network.network_id = "databases"
    with pytest.raises(FailedPrecondition, match="can't have the network databases"):
        networks.connect(cluster.store, request, "")


def test_deployment_keeps_a_copy_isolated_until_it_is_removed(cluster):
    copy_of(cluster, "")
    spec = spec_of("staging_new", "task {networks {network_id: 'staging_default' implicit: true}}")
    network = api.NetworkSpec(annotations=named("staging_default"))
    request = api.DeployStackRequest(name="staging", services=[spec], networks=[network])
    for is_isolated in (True, False):
        cluster.write(ROOT, lambda: stack.deploy(cluster.store, request, cluster.ids, 1, "")[0])
        (joined,) = cluster.store.current_spec(cluster.id_of("staging_new")).task.networks
        assert (joined.internal, joined.implicit) == (is_isolated, not is_isolated)
        cluster.write(ROOT, lambda: stack.remove(cluster.store, "staging", "")[0])


def test_copy_has_no_domain_but_must_answer_its_page(cluster):
    allow_domains(cluster)
    copied = copy_of(cluster, "domains {name: 'a.org' port: 80 allow: '10.0.0.0/8'}")[0]
    assert not copied.domains
    assert list(copied.unserved_domains) == [api.Domain(name="a.org", port=80)]


def test_copy_has_no_router_schedule_or_container_name(cluster):
    given = {
        "Traefik.http.routers.blog.rule": "Host(`blog.example.com`)",
        "swarm.schedule": "@daily",
        "swarm.backup.schedule": "@hourly",
        "swarm.container-name": "db",
        "swarm.volumes.shared": "/tmp,blog_cache",
        "team": "web",
    }
    labels = " ".join(label(key, value) for key, value in given.items())
    inner = container(f"{label(STACK_LABEL, 'blog')} {label('traefik.enable', 'true')}")
    job = "replicated_job {max_concurrent: 1 total_completions: 1}"
    spec, _ = copy_of(cluster, f"annotations {{{labels}}} {inner} {job}")
    assert spec.annotations.labels == {
        STACK_LABEL: "staging",
        "swarm.schedule": "manual",
        "swarm.backup": "none",
        "swarm.failover": "off",
        "swarm.volumes.shared": "/tmp,staging_cache",
        "team": "web",
    }
    assert spec.task.container.labels == {STACK_LABEL: "staging"}
    assert not cluster.store.tasks_of_service(cluster.id_of("staging_db"))


@pytest.mark.parametrize(
    ("network", "ours", "warning"),
    [
        ("blog_net", "staging_net", ""),
        ("other", "staging_other", "other stacks on the network other"),
        ("host", "staging_default", "its node's network"),
    ],
)
def test_copy_joins_only_its_own_networks(cluster, network, ours, warning):
    spec, warnings = copy_of(cluster, f"task {{networks {{network_id: '{network}'}}}}")
    assert [(one.network_name, one.aliases) for one in spec.task.networks] == [(ours, ["blog_db"])]
    assert (warning in warnings, bool(warnings)) == (True, bool(warning))
    assert cluster.running(cluster.id_of("staging_db"))


def test_fixed_subnet_and_address_stay_with_the_original(cluster):
    network = api.NetworkSpec(annotations=named("blog_net"), subnet="10.9.0.0/24", internal=True)
    spec = spec_of("blog_db", "task {networks {network_id: 'blog_net' fixed_address: '10.9.0.9'}}")
    request = api.DeployStackRequest(name="blog", services=[spec], networks=[network])
    cluster.write(ROOT, lambda: stack.deploy(cluster.store, request, cluster.ids, 1, "")[0])
    copy(cluster)
    ours = cluster.store.get_by_name(api.Network, "staging_net").spec
    (joined,) = cluster.store.current_spec(cluster.id_of("staging_db")).task.networks
    assert ours.annotations.labels[STACK_LABEL] == "staging"
    assert (ours.subnet != network.subnet, ours.internal, joined.fixed_address) == (True, True, "")


def test_only_the_stacks_own_secrets_are_copied(cluster):
    outside = api.SecretSpec(annotations=named("outside"), data=b"x")
    cluster.write(ROOT, lambda: secrets_configs.create(cluster.store, outside, cluster.ids, ""))
    secrets = "secrets {secret_name: 'blog_key'} secrets {secret_name: 'outside'}"
    spec, _ = copy_of(cluster, container(f"{secrets} configs {{config_name: 'blog_conf'}}"))
    found = [(one.secret_name, one.file.name) for one in spec.task.container.secrets]
    assert found == [("staging_key", "blog_key"), ("outside", "outside")]
    (config,) = spec.task.container.configs
    row = cluster.store.config(config.config_id).spec
    assert (row.annotations.name, row.data) == ("staging_conf", MARKER.encode())
    cluster.write(ROOT, lambda: stack.remove(cluster.store, "blog", "")[0])


@pytest.mark.parametrize(("release", "image"), [(1, "v1"), (2, "v2"), (0, "v2"), (7, "v2")])
def test_copy_runs_the_nearest_release(cluster, release, image):
    for version in ("v1", "v2"):
        cluster.deploy(ROOT, "blog", spec_of("blog_db", container(f"image: '{version}'")))
    assert ("no longer has release 7" in copy(cluster, release=release)) == (release == 7)
    assert cluster.store.current_spec(cluster.id_of("staging_db")).task.container.image == image


def test_stack_of_dockers_client_is_copied_as_it_runs(cluster):
    text = f"annotations {{{label(STACK_LABEL, 'blog')}}} task {{networks {{network_id: 'none'}}}}"
    with pytest.raises(FailedPrecondition, match="no stack blog"):
        copy(cluster)
    cluster.write(
        ROOT, lambda: service.create(cluster.store, spec_of("blog_db", text), cluster.ids, "")
    )
    copy(cluster)
    assert cluster.running(cluster.id_of("staging_db"))
    (joined,) = cluster.store.current_spec(cluster.id_of("staging_db")).task.networks
    assert joined.network_id == "none"


def test_services_of_the_copy_share_each_network(cluster):
    joins = (
        "task {networks {network_id: 'blog_net' aliases: 'blog_db'} networks {network_id: 'other'}}"
    )
    cluster.deploy(ROOT, "blog", spec_of("blog_db", joins), spec_of("blog_web", joins))
    copy(cluster)
    db, web = (cluster.store.current_spec(cluster.id_of(f"staging_{n}")) for n in ("db", "web"))
    assert [one.network_id for one in db.task.networks] == [n.network_id for n in web.task.networks]
    assert [one.aliases for one in db.task.networks] == [["blog_db"]] * 2


def test_folder_that_the_original_only_reads_stays(cluster):
    cluster.add_rows(api.Dataset(id="d", owner={"name": "media"}, volumes=[{"name": "/srv/d"}]))
    spec, warnings = copy_of(cluster, mount("/srv/d", "read_only: true"))
    assert ([one.source for one in spec.task.container.mounts], warnings) == (["/srv/d"], "")


def test_release_that_lacks_a_secret_isnt_copied(cluster):
    outside = api.SecretSpec(annotations=named("outside"), data=b"x")
    cluster.write(ROOT, lambda: secrets_configs.create(cluster.store, outside, cluster.ids, ""))
    cluster.deploy(ROOT, "blog", spec_of("blog_db", container("secrets {secret_name: 'outside'}")))
    cluster.deploy(ROOT, "blog", spec_of("blog_db"))
    cluster.deploy(ROOT, "blog", spec_of("blog_db", container("image: 'v3'")))
    cluster.pass_time(60)
    key = cluster.store.get_by_name(api.Secret, "outside").id
    cluster.propose(lambda draft: draft.delete(api.TABLE_SECRET, key))
    with pytest.raises(FailedPrecondition, match=r"it needs what was removed: .*outside"):
        copy(cluster, release=1)


@pytest.mark.parametrize("name", ["shop", "bank"])
def test_name_in_use_is_refused(cluster, name):
    with pytest.raises(InvalidRequest, match=f"Stack {name} already exists") as raised:
        copy(cluster, name="shop", as_name=name)
    assert ("stack rm" in str(raised.value)) == (name != "shop")


def test_deployer_must_own_both_stacks(cluster):
    for name, as_name in (("bank", "pr-1"), ("shop", "staging")):
        with pytest.raises(Refused):
            copy(cluster, cluster.deployer, name, as_name)
    with pytest.raises(Refused):
        copy(cluster, cluster.viewer, "shop", "pr-1")
    copy(cluster, cluster.deployer, "shop", "pr-1")
    assert cluster.store.current_spec(cluster.id_of("pr-1_web")).confined


def test_deployer_cannot_copy_an_admins_host_access(cluster):
    cluster.deploy(ROOT, "shop", spec_of("shop_web", mount("/srv/secrets")))
    with pytest.raises(Refused):
        copy(cluster, cluster.deployer, "shop", "pr-1")


def test_copy_keeps_the_registry_logins_of_the_stack(cluster) -> None:
    request = stack_request("blog", spec_of("blog_db"), spec_of("blog_web"))
    request.services[0].task.container.image = "a.test/db"
    request.registry_auths["blog_db"] = login = Login("ann", "secret").to_header("a.test")
    args = (cluster.ids, cluster.now_ns, "root")
    cluster.write(ROOT, lambda: stack.deploy(cluster.store, request, *args)[0])
    copy(cluster)
    copies = map(cluster.store.service_by_name, ["staging_db", "staging_web"])
    found = [cluster.store.registry_auth("", cluster.store.current_spec(row.id)) for row in copies]
    assert found == [login, ""]


@pytest.mark.parametrize("constraints", [[], ["node.hostname==a"]])
def test_copy_is_asked_for_no_standby(constraints):
    cluster, spec = StandbyCluster(), db("g_data:/d")
    cluster.set_managers("mab")
    spec.task.placement.constraints.extend(constraints)
    cluster.deploy(spec)
    request = api.CopyStackRequest(stack="g", as_name="staging")
    cluster.submit(stack_copies.copy(cluster.store, request, cluster.ids, cluster.now_ns, "")[0])
    assert [text for text in cluster.list_problems() if "staging" in text] == []
    survival = check_stack(cluster, "staging").verdict[1]
    assert (survival.text, survival.remedy, survival.level) == (
        "no, because it is a copy that needs no standby.",
        "",
        api.VERDICT_LEVEL_GOOD,
    )


def test_file_that_the_backup_lacks_is_not_productions(cluster):
    owner = api.DatasetOwner(name="blog", is_stack=True)
    cluster.add_rows(api.Dataset(id="d", owner=owner, volumes=[{"name": "/srv/f"}]))
    cluster.deploy(ROOT, "blog", spec_of("blog_db", mount("/srv/f")))
    cluster.store.get(api.Dataset, "d").volumes[0].is_file = True
    warnings = copy(cluster)
    assert not cluster.store.current_spec(cluster.id_of("staging_db")).task.container.mounts
    assert "runs without /srv/f, which wasn't restored" in warnings
