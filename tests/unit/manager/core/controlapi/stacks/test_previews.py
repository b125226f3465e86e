"""A preview runs a checkout's specs, can't change its source, and is only for its users."""

import pytest
from google.protobuf import text_format

from swarm import api
from swarm.manager.core.alerts.notifications import Notifications
from swarm.manager.core.alerts.problems import problems_of_service
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.controlapi.ownership import find_source
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import previews, stack, stack_copies, stack_rollback
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest, Refused
from swarm.model.messages import copy_with
from swarm.model.networks.domains import location_of, parse_domain
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.volumes import volume_for_path
from tests.support.cores.stacks_with_users import (
    MARKER,
    PASSWORD_HASH,
    StacksWithDomains,
    named,
    site_of,
    spec_of,
    stack_request,
)
from tests.support.cores.verdicts import check_stack
from tests.support.hostile.specs import container, label
from tests.support.users import ROOT

NFS = "volume_options {key: 'type' value: 'nfs'}"
JOB = "replicated_job {max_concurrent: 1 total_completions: 1}"
LOCKED = {"passwords": {"anna": PASSWORD_HASH}}


class Cluster(StacksWithDomains):
    def send(self, request: api.DeployStackRequest, caller: api.Caller = ROOT) -> str:
        """Deploy a request, and return the notes on what was left out."""
        self.call(caller, "DeployStack", request)
        notes = previews.convert(self.store, request)[1]
        self.write(
            caller, lambda: stack.deploy(self.store, request, self.ids, self.now_ns, caller.who)[0]
        )
        return "\n".join(notes)

    def preview(self, *specs, caller=ROOT, name="pr-1", source="shop") -> str:
        request = stack_request(name, *(specs or [spec_of(f"{name}_web")]))
        return self.send(copy_with(request, data_from=source), caller)

    def spec(self, name: str = "pr-1_web") -> api.ServiceSpec:
        return self.store.current_spec(self.id_of(name))

    def update(self, spec: api.ServiceSpec, caller: api.Caller = ROOT) -> None:
        key = self.id_of(spec.annotations.name)
        self.write(caller, lambda: service.update(self.store, key, 0, spec, ""))

    def remove(self, name: str, caller: api.Caller = ROOT) -> None:
        self.write(caller, lambda: stack.remove(self.store, name, caller.who)[0])

    def locations(self, name: str = "pr-1_web") -> list[str]:
        return [*map(location_of, self.spec(name).domains)]


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


def mount(source: str, more: str = "") -> str:
    kind = "BIND" if source.startswith("/") else "VOLUME"
    return container(f"mounts {{type: MOUNT_TYPE_{kind} source: '{source}' target: '/d' {more}}}")


def labelled(**labels: str) -> str:
    pairs = (label(f"swarm.{key.replace('_', '.')}", value) for key, value in labels.items())
    return f"annotations {{{' '.join(pairs)}}}"


def data_of(name: str, volume: str, **fields) -> api.Dataset:
    owner = {"name": name, "is_stack": True}
    return api.Dataset(id=volume, owner=owner, volumes=[{"name": volume}], **fields)


@pytest.mark.parametrize(
    ("text", "source"),
    [
        (mount("pr-1_data"), "pr-1_data"),
        (mount("shop_data"), "pr-1_data"),
        (mount("pgdata"), "pr-1_pgdata"),
        (mount("data-{{.Service.Name}}"), "pr-1_data-shop_web"),
        (mount("share", NFS), "pr-1_share"),
        (mount("share", f"{NFS} read_only: true"), "pr-1_share"),
        (mount("/srv/uploads"), volume_for_path("/srv/uploads", "pr-1")),
    ],
)
def test_mount_becomes_a_plain_volume_of_the_preview(cluster, text, source):
    cluster.preview(spec_of("pr-1_web", text))
    (found,) = cluster.spec().task.container.mounts
    assert (found.type, found.source, found.volume_options) == (api.MOUNT_TYPE_VOLUME, source, {})


def test_folder_that_only_the_source_writes_is_replaced(cluster):
    cluster.deploy(ROOT, "shop", spec_of("shop_web", mount("/srv/d")))
    notes = cluster.preview(spec_of("pr-1_web", mount("/srv/d/in", "read_only: true")))
    (found,) = cluster.spec().task.container.mounts
    assert (found.source, found.volume_subpath) == (volume_for_path("/srv/d", "pr-1"), "in")
    assert "empty volume in place of the folder /srv/d/in" in notes


@pytest.mark.parametrize("network", ["other", "shop_net", "host", "bridge", "swarm-proxy"])
def test_preview_joins_only_its_own_internal_networks(cluster, network):
    cluster.preview(spec_of("pr-1_web", f"task {{networks {{network_name: '{network}'}}}}"))
    (joined,) = cluster.spec().task.networks
    assert (joined.network_name[:5], joined.internal, joined.aliases) == (
        "pr-1_",
        True,
        ["shop_web"],
    )


def test_secret_with_productions_name_is_the_previews_own(cluster):
    uses = container("secrets {secret_name: 'shop_key'} configs {config_name: 'shop_conf'}")
    request = api.DeployStackRequest(name="pr-1", data_from="shop")
    request.services.append(spec_of("pr-1_web", uses))
    request.secrets.add(annotations=named("shop_key"), data=b"new")
    cluster.send(request)
    (secret,), (config,) = (
        cluster.spec().task.container.secrets,
        cluster.spec().task.container.configs,
    )
    assert (secret.secret_name, secret.file.name) == ("pr-1_key", "shop_key")
    assert (config.config_name, config.file.name) == ("pr-1_conf", "shop_conf")
    assert cluster.store.get_by_name(api.Secret, "shop_key").spec.data == MARKER.encode()
    cluster.remove("shop")


def production_job(allowed: str) -> api.ServiceSpec:
    labels = labelled(
        schedule="@daily", backup="far", failover="10m", preview_allow=allowed, backup_keep="all"
    )
    router = (
        f"annotations {{{label('traefik.enable', 'true')} {label('swarm.container-name', 'a')}}}"
    )
    rights = container("privileged: true capability_add: ['CAP_SYS_ADMIN', 'CAP_NET_RAW']")
    return spec_of("pr-1_web", f"{labels} {router} {rights} {JOB}")


def test_preview_has_no_schedule_backup_standby_or_router(cluster):
    notes = cluster.preview(production_job(""))
    assert cluster.spec().annotations.labels == {
        STACK_LABEL: "pr-1",
        "swarm.schedule": "manual",
        "swarm.backup": "none",
        "swarm.failover": "off",
        "swarm.drill": "accept",
        "swarm.preview.allow": "",
    }
    assert cluster.spec().task.container.capability_add == ["CAP_NET_RAW"]
    assert all(word in notes for word in ("schedule of job web", "proxy labels", "privileged"))


def test_label_keeps_schedule_backup_and_standby(cluster):
    cluster.preview(production_job("schedules, backups,standby"))
    labels = cluster.spec().annotations.labels
    kept = [labels[f"swarm.{key}"] for key in ("schedule", "backup", "backup.keep", "failover")]
    assert kept == ["@daily", "far", "all", "10m"]


def test_only_the_labelled_service_gets_a_way_out_and_ports(cluster):
    ports = "endpoint {ports {target_port: 80 published_port: 8080}}"
    for allowed in ("outbound,ports", ""):
        web = spec_of("pr-1_web", f"{labelled(preview_allow=allowed)} {ports}")
        assert "port 8080" in cluster.preview(web, spec_of("pr-1_db"))
        is_open = [not one.internal for one in cluster.spec().task.networks]
        assert is_open == ([False, True] if allowed else [False])
        assert [one.published_port for one in cluster.spec().endpoint.ports] == [0] * bool(allowed)
        assert [one.internal for one in cluster.spec("pr-1_db").task.networks] == [True]


def test_label_is_checked_and_does_nothing_in_production(cluster):
    with pytest.raises(InvalidRequest, match="can list only outbound"):
        cluster.preview(spec_of("pr-1_web", labelled(preview_allow="everything")))
    cluster.deploy(ROOT, "shop", spec_of("shop_web", labelled(preview_allow="outbound")))
    assert len(cluster.spec("shop_web").task.networks) == 1


def test_stored_specs_deploy_again_without_a_change(cluster):
    text = f"{labelled(preview_allow='outbound')} {mount('/srv/d')} "
    cluster.preview(spec_of("pr-1_web", text))
    stored = cluster.spec()
    cluster.send(api.DeployStackRequest(name="pr-1", services=[stored]))
    cluster.preview(spec_of("pr-1_web", text), source="")
    assert cluster.store.service(cluster.id_of("pr-1_web")).revision == 1


@pytest.mark.parametrize(
    "text",
    [
        "task {networks {network_id: 'shop_net'}}",
        "endpoint {ports {target_port: 80}}",
        labelled(preview_allow="ports") + "endpoint {ports {target_port: 1 published_port: 1}}",
        f"{labelled(preview_allow='outbound')} task {{networks {{network_id: 'other'}}}}",
        labelled(backup="far"),
        labelled(failover="1m"),
        f"annotations {{{label('traefik.enable', 'true')}}}",
        f"annotations {{{label(STACK_LABEL, 'shop')}}}",
        mount("shop_data"),
        mount("pr-1_taken"),
        mount("/srv/d"),
        container("capability_add: 'SYS_ADMIN'"),
        "domains {name: 'pr-1.test' port: 80}",
        "domains {name: 'bank.test' path: '/a' port: 80 open: true}",
    ],
)
def test_no_update_opens_a_preview(cluster, text):
    cluster.preview()
    cluster.add_rows(data_of("shop", "pr-1_taken"))
    spec = copy_with(cluster.spec(), isolated=False, data_from="")
    del spec.annotations.labels["swarm.backup"]
    cluster.update(spec)
    assert cluster.store.service(cluster.id_of("pr-1_web")).revision == 1
    text_format.Merge(text, spec)
    with pytest.raises(InvalidRequest, match="preview"):
        cluster.update(spec)


def test_rollback_and_connect_leave_a_preview_closed(cluster):
    cluster.preview()
    cluster.preview(spec_of("pr-1_other"), spec_of("pr-1_web", container("image: 'v2'")))
    request = api.RollbackStackRequest(name="pr-1", to=1)
    cluster.write(
        ROOT, lambda: stack_rollback.rollback(cluster.store, request, cluster.ids, 1, "")[0]
    )
    assert (cluster.spec().data_from, cluster.spec().task.container.image) == ("shop", "nginx")
    connect = api.ConnectNetworkRequest(service_id=cluster.id_of("pr-1_web"))
    theirs = api.NetworkSpec(annotations=named("shop_back"), internal=True)
    cluster.write(ROOT, lambda: networks.create(cluster.store, theirs, cluster.ids, ""))
    connect.network.network_id = "shop_back"
    with pytest.raises(InvalidRequest, match="can't have the network shop_back"):
        networks.connect(cluster.store, connect, "")


def test_no_spec_makes_production_a_preview(cluster):
    with pytest.raises(InvalidRequest, match="Stack shop already has services"):
        cluster.update(copy_with(cluster.spec("shop_web"), data_from="bank"))


def test_data_stays_a_previews_after_its_services(cluster):
    cluster.preview()
    cluster.add_rows(data_of("pr-1", "pr-1_data"))
    key = cluster.id_of("pr-1_web")
    cluster.write(ROOT, lambda: objects.remove(cluster.store, api.Service, key, ""))
    for _ in range(2):
        cluster.remove("pr-1")
    copy = api.CopyStackRequest(stack="shop", as_name="pr-1")
    with pytest.raises(InvalidRequest, match="already exists"):
        stack_copies.copy(cluster.store, copy, cluster.ids, 1, "")
    cluster.preview(source="")
    assert (cluster.spec().data_from, cluster.spec().isolated) == ("shop", True)


def test_copy_of_a_preview_is_no_preview(cluster):
    cluster.preview()
    copy = api.CopyStackRequest(stack="pr-1", as_name="staging")
    cluster.write(ROOT, lambda: stack_copies.copy(cluster.store, copy, cluster.ids, 1, "")[0])
    assert (find_source(cluster.store, "staging"), cluster.spec("staging_web").isolated) == (
        "",
        True,
    )


@pytest.mark.parametrize(
    ("name", "source", "error"),
    [
        ("bank", "shop", "bank already has services or data"),
        ("shop", "shop", "shop already has services or data"),
        ("old", "shop", "old already has services or data"),
        ("pr-1", "bank", "is a preview of shop, and not of bank"),
        ("pr-2", "pr-1", "Use --data-from shop"),
        ("pr-2", "shpo", "no stack shpo"),
        ("shop_2", "shop", "could have the same names"),
    ],
)
def test_source_that_doesnt_fit_is_refused(cluster, name, source, error):
    cluster.preview()
    cluster.add_rows(data_of("old", "old_data"))
    with pytest.raises(InvalidRequest, match=error):
        cluster.preview(name=name, source=source)


def test_cluster_that_is_being_upgraded_has_no_previews(cluster):
    cluster.propose(lambda draft: draft.replace(copy_with(draft.cluster(), feature_level=5)))
    with pytest.raises(InvalidRequest, match="needs this version's features"):
        cluster.preview()


@pytest.mark.parametrize(
    ("entries", "protections", "kept", "note"),
    [
        ("shop.test:80 www.shop.test=shop.test", LOCKED, [], "domain shop.test"),
        ("bank.test/pr:80", {"open": True}, [], "domain bank.test"),
        ("a.tenants.test:80", LOCKED, [], "domain a.tenants.test"),
        ("*.one.test:80", LOCKED, [], "domain *.one.test"),
        ("pr.test:80", {}, [], "doesn't serve pr.test"),
        ("pr.test:80 pr.test/a:80 shop.test:80", LOCKED, ["pr.test", "pr.test/a"], "shop.test"),
        ("pr.test:80 www.pr.test=pr.test", {"open": True}, ["pr.test", "www.pr.test"], ""),
        ("pr.test:80", {"allow": ["192.0.2.0/24"]}, ["pr.test"], ""),
    ],
)
def test_preview_keeps_only_its_own_guarded_domains(cluster, entries, protections, kept, note):
    cluster.deploy(
        ROOT, "shop", site_of("shop_web", "shop.test:80 *.tenants.test:80 a.one.test:80")
    )
    notes = cluster.preview(site_of("pr-1_web", entries, **protections))
    assert (cluster.locations(), note in notes, bool(notes)) == (kept, True, bool(note))


@pytest.mark.parametrize(
    ("entries", "unserved"),
    [
        ("shop.test:80 www.shop.test=shop.test b.shop.test:80", ["shop.test:80"]),
        ("shop.test:80 shop.test/api:81", ["shop.test:80", "shop.test/api:81"]),
        ("pr.test:80 shop.test:80 b.shop.test:81", ["b.shop.test:81"]),
    ],
)
def test_preview_remembers_the_pages_that_it_doesnt_serve(cluster, entries, unserved):
    cluster.deploy(ROOT, "shop", site_of("shop_web", "shop.test:80 b.shop.test:80"))
    cluster.preview(site_of("pr-1_web", entries, **LOCKED))
    stored = cluster.spec()
    assert list(stored.unserved_domains) == list(map(parse_domain, unserved))
    cluster.send(api.DeployStackRequest(name="pr-1", services=[stored]))
    assert cluster.spec() == stored
    forged = copy_with(stored)
    forged.unserved_domains.add(name="a\r\nb", port=80)
    with pytest.raises(InvalidRequest, match="is no domain"):
        cluster.update(forged)


def test_preview_gets_no_new_domain_without_its_source(cluster):
    cluster.preview(site_of("pr-1_web", "pr.test:80", **LOCKED))
    cluster.remove("shop")
    web = site_of("pr-1_web", "pr.test:80 shop.test:80", **LOCKED)
    web.domains[1].open = True
    cluster.preview(web)
    assert cluster.locations() == ["pr.test"]


def test_source_takes_a_domain_from_its_preview(cluster):
    checkout = site_of("pr-1_web", "new.a.test:80 www.a.test=new.a.test", **LOCKED)
    cluster.preview(checkout)
    only_shop = cluster.add_user("prod", stacks=["shop"], domains=["*.a.test"])
    cluster.deploy(only_shop, "shop", site_of("shop_web", "new.a.test:80"))
    assert (cluster.locations(), cluster.locations("shop_web")) == ([], ["new.a.test"])
    assert list(cluster.spec().unserved_domains) == [parse_domain("new.a.test:80")]
    cluster.preview(checkout)
    assert cluster.locations() == []


@pytest.mark.parametrize(("allowed", "is_sent"), [("", False), ("alerts", True)])
def test_channel_hears_of_a_preview_only_on_request(cluster, allowed, is_sent):
    nowhere = "task {placement {constraints: 'node.hostname==gone'}}"
    cluster.preview(spec_of("pr-1_web", f"{labelled(preview_allow=allowed)} {nowhere}"))
    cluster.pass_time(5)
    row = cluster.store.service_by_name("pr-1_web")
    problems = problems_of_service(cluster.store, row, cluster.now_ns)
    notifications, channel = Notifications(), api.Channel(id="c")
    times_ns = (cluster.now_ns + hours * 3600 * 10**9 for hours in (1, 2))
    messages = [notifications.write_message(channel, problems, at_ns) for at_ns in times_ns]
    assert (len(problems), any(messages)) == (1, is_sent)
    assert ("pr-1_web" in str(check_stack(cluster, "shop").verdict)) == is_sent


@pytest.mark.parametrize(("allowed", "outside"), [("", "It can't"), ("outbound", "pr-1_web can")])
def test_verdict_asks_for_no_standby_or_backup(cluster, allowed, outside):
    web = site_of("pr-1_web", "pr.test:80", {"swarm.preview.allow": allowed}, **LOCKED)
    web.task.container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", target="/d")
    cluster.preview(web)
    cluster.pass_time(12)
    lines = check_stack(cluster, "pr-1", {"pr.test": ()}).verdict[1:4]
    assert [line.text for line in lines] == [
        "no, because it is a preview that needs no standby.",
        "none, because it is a preview with a clone of the data of shop.",
        f"pr.test (protected). {outside} reach the outside.",
    ]
    assert {line.level for line in lines} == {api.VERDICT_LEVEL_GOOD}


def test_removal_frees_only_the_previews_own_images(cluster):
    shared = cluster.load_image(cluster.deployer, "shop-web:latest", "pr-1-web:latest")
    older, own = (cluster.load_image(cluster.deployer, "pr-1-api:latest") for _ in range(2))
    for image in (older, own):
        specs = (
            spec_of(f"pr-1_{name}", container(f"image: 'shop-{name}:latest@{key}'"))
            for name, key in (("web", shared), ("api", image))
        )
        cluster.preview(*specs, caller=cluster.deployer)
    only_shop = cluster.add_user("prod", stacks=["shop"])
    cluster.call(only_shop, "TagImage", api.TagImageRequest(source=own, target="shop-api:latest"))
    cluster.remove("pr-1", cluster.deployer)
    assert {one.id: one.names for one in cluster.store.images()} == {shared: ["shop-web:latest"]}


def test_deployer_needs_the_source_at_each_deployment(cluster):
    only_previews = cluster.add_user("pr", stacks=["pr-*"])
    for caller, source in ((only_previews, "shop"), (cluster.deployer, "bank")):
        with pytest.raises(Refused, match=f"use the data of stack {source}"):
            cluster.preview(caller=caller, source=source)
    cluster.preview(caller=cluster.deployer)
    with pytest.raises(Refused, match="has the data of stack shop"):
        cluster.preview(caller=only_previews, source="")


def test_user_without_the_source_cant_use_a_preview(cluster):
    cluster.preview(spec_of("pr-1_web", mount("pr-1_data") + container("env: 'A=b'")))
    cluster.pass_time(5)
    user, volume = cluster.add_user("pr", stacks=["pr-*"]), {"name": "pr-1_data"}
    calls = {
        "Attach": api.AttachInput(start={"reference": "pr-1_web"}),
        "ServiceLogs": api.ServiceLogsRequest(references=["pr-1_web"]),
        "ReadFiles": api.ReadFilesRequest(volume=volume),
        "ReadBackup": api.ReadBackupRequest(name="pr-1"),
        "CopyStack": api.CopyStackRequest(stack="pr-1", as_name="pr-2"),
        "RemoveStack": api.RemoveStackRequest(name="pr-1"),
    }
    for method, request in calls.items():
        with pytest.raises(Refused, match="has the data of stack shop"):
            cluster.call(user, method, request)
    cluster.call(cluster.deployer, "ReadFiles", calls["ReadFiles"])
    assert not cluster.show(user, api.ServiceView(spec=cluster.spec())).spec.task.container.env
    joins, reads = "task {networks {network_id: 'pr-1_net'}}", "secrets {secret_name: 'pr-1_key'}"
    for text in (mount("pr-1_data"), joins, container(reads)):
        with pytest.raises(Refused, match="has the data of stack shop"):
            cluster.deploy(user, "pr-2", spec_of("pr-2_web", text))


def test_stack_that_waits_for_the_clone_is_noticed(cluster):
    cluster.deploy(ROOT, "pr-2", spec_of("pr-2_web", mount("pr-1_data")))
    with pytest.raises(InvalidRequest, match="pr-2_web mounts pr-1_data"):
        cluster.preview(spec_of("pr-1_web", mount("pr-1_data")))


def test_service_with_a_previews_name_keeps_its_data_unmarked(cluster):
    cluster.preview()
    row = data_of("pr-1", "notes")
    row.owner.is_stack = False
    cluster.add_rows(row)
    cluster.remove("pr-1")
    assert find_source(cluster.store, "pr-1") == ""


@pytest.mark.parametrize("path", ["/srv/shop.db", "/etc/localtime"])
def test_preview_gets_a_nodes_file_only_to_read_it(cluster, monkeypatch, path):
    monkeypatch.setattr(previews.CopySpecs, "_reported_paths", {(path, api.PATH_KIND_FILE)})
    if path == "/srv/shop.db":
        with pytest.raises(FailedPrecondition, match="would share production's file /srv/shop"):
            cluster.preview(spec_of("pr-1_web", mount(path)))
    cluster.preview(spec_of("pr-1_web", mount(path, "read_only: true" * (path == "/srv/shop.db"))))
    assert [(m.source, m.read_only) for m in cluster.spec().task.container.mounts] == [(path, True)]
