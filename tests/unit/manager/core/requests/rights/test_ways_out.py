"""A deployer's transactions stay within the deployer's stacks (docs/reference/rights.md)."""

import pytest
from google.protobuf.descriptor import Descriptor

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.data import volumes
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.controlapi.secrets import secrets_configs
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import stack, stack_rollback
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest, Refused
from swarm.manager.core.planning.plan import plan
from swarm.manager.core.requests.rights import check_transaction, specs, user_of
from swarm.model.limits import IMAGE_NAMES_MAX
from swarm.model.messages import copy_with
from swarm.model.networks.proxy import ADDON_NETWORKS
from swarm.model.stacks.stacks import COMPOSE_LABEL, STACK_LABEL
from tests.support.cores.stacks_with_users import StacksWithUsers, named, spec_of, stack_request
from tests.support.hostile.specs import (
    ALWAYS_REFUSED,
    BIND,
    NEEDS_HOST_ACCESS,
    container,
    label,
    volume,
)
from tests.support.users import ROOT

ALLOWED = [
    volume("source: 'shop_data{{.Task.Slot}}' volume_driver: 'local'"),
    volume("source: '{{.Service.Name}}-{{.Task.Slot}}'"),
    volume(""),
    container("ulimits {name: 'nofile' soft: 99 hard: 99}"),
    "endpoint {ports {target_port: 80 published_port: 8000}}",
    container("mounts {type: MOUNT_TYPE_TMPFS target: '/t'} secrets {secret_name: 'shop_key'}"),
    container("capability_add: 'CAP_CHOWN' privileges {no_new_privileges: true}"),
    container("sysctls {key: 'net.core.somaxconn' value: '1'} oom_score_adj: 5"),
    "task {networks {network_id: 'none'} log_driver {name: 'local' options {key: 'max-size'}}}",
    "task {networks {network_id: 'proxy' aliases: 'web'}}",
    "endpoint {ports {target_port: 80 published_port: 8099} ports {target_port: 81}}",
    f"annotations {{{label('swarm.backup', 'offsite')} {label('swarm.snapshot.before')}}}",
]


@pytest.fixture
def cluster() -> StacksWithUsers:
    return StacksWithUsers()


def refusal(cluster: StacksWithUsers, build, caller: api.Caller | None = None) -> str:
    with pytest.raises(Refused) as raised:
        cluster.write(caller or cluster.deployer, build)
    return str(raised.value)


def update(cluster: StacksWithUsers, spec: api.ServiceSpec):
    key = cluster.id_of(spec.annotations.name)
    return lambda: service.update(cluster.store, key, 0, spec, "")


def test_each_way_out_gets_one_refusal_on_every_path(cluster: StacksWithUsers) -> None:
    store, ids, user = cluster.store, cluster.ids, cluster.user_of(cluster.deployer)
    for text, words in (NEEDS_HOST_ACCESS | ALWAYS_REFUSED).items():
        spec, new = spec_of("shop_web", text), spec_of("shop_new", text)
        request = stack_request("shop", spec)
        with pytest.raises(Refused) as planned:
            plan(store, [api.PlannedChange(deploy_stack=request)], ids, 1, user=user)
        created = refusal(cluster, lambda new=new: service.create(store, new, ids, ""))
        (message,) = {
            str(planned.value),
            created.replace("shop_new", "shop_web"),
            refusal(cluster, update(cluster, spec)),
            refusal(
                cluster,
                lambda request=request: stack.deploy(store, request, ids, cluster.now_ns, "")[0],
            ),
        }
        assert message.startswith("User ci may not ")
        assert "service shop_web" in message
        assert words in message


def check_allowed(cluster: StacksWithUsers, caller: api.Caller, text: str) -> None:
    build = update(cluster, spec_of("shop_web", text))
    check_transaction(cluster.store, user_of(cluster.store, caller), build())


def test_host_access_lifts_only_the_rules_about_nodes(cluster: StacksWithUsers) -> None:
    trusted = cluster.add_user("ops", stacks=["shop"], networks=["proxy"], host_access=True)
    for text in NEEDS_HOST_ACCESS:
        check_allowed(cluster, trusted, text)
    for text in ALWAYS_REFUSED:
        refusal(cluster, update(cluster, spec_of("shop_web", text)), trusted)
    spec = spec_of("shop_agent")
    spec.task.ClearField("networks")
    cluster.write(trusted, lambda: service.create(cluster.store, spec, cluster.ids, ""))
    assert not cluster.store.current_spec(cluster.id_of("shop_agent")).confined


def test_harmless_settings_are_allowed(cluster: StacksWithUsers) -> None:
    for text in ALLOWED:
        check_allowed(cluster, cluster.deployer, text)
    cluster.deploy(cluster.deployer, "pr-7", spec_of("pr-7_web"))
    cluster.write(cluster.deployer, lambda: stack.remove(cluster.store, "shop", "")[0])


def test_service_needs_a_network_and_no_fixed_shared_address(cluster: StacksWithUsers) -> None:
    spec = spec_of("shop_web", "task {networks {network_id: 'proxy'}}")
    subnet = cluster.store.get_by_name(api.Network, "proxy").subnet
    spec.task.networks[0].fixed_address = subnet.replace(".0/24", ".9")
    assert "fixed address" in refusal(cluster, update(cluster, spec))
    spec.task.ClearField("networks")
    assert "without a network" in refusal(cluster, update(cluster, spec))


def on_proxy(name: str, *aliases: str) -> api.ServiceSpec:
    spec = spec_of(name, "task {networks {network_id: 'proxy'}}")
    spec.task.networks[0].aliases.extend(aliases)
    return spec


@pytest.mark.parametrize("alias", ["API", "bank_api", "bank_new", "bank-api-2", "pay.com"])
def test_alias_takes_no_name_from_others(cluster: StacksWithUsers, alias: str) -> None:
    cluster.deploy(ROOT, "bank", on_proxy("bank_api", "api", "api"))
    with pytest.raises(Refused, match=f"the name {alias} on the shared network proxy"):
        cluster.deploy(cluster.deployer, "shop", on_proxy("shop_web", "web", alias))


def test_deployer_has_any_short_name_and_any_free_alias(cluster: StacksWithUsers) -> None:
    cluster.deploy(ROOT, "bank", on_proxy("bank_api", "api", "api"), on_proxy("bank_db", "db"))
    specs = on_proxy("shop_api", "api", "db", "my_app"), on_proxy("shop_pay.com", "pay.com")
    cluster.deploy(cluster.deployer, "shop", *specs)
    # An admin's later alias doesn't lock the deployer out.
    cluster.deploy(ROOT, "bank", on_proxy("bank_db", "db", "db"))
    cluster.deploy(cluster.deployer, "shop", on_proxy("shop_api", "api", "db"))


def test_container_name_takes_no_name_from_others(cluster: StacksWithUsers) -> None:
    cluster.deploy(ROOT, "shop-pay", on_proxy("shop-pay_api"))
    spec = on_proxy("shop_pay-api")
    spec.annotations.labels[COMPOSE_LABEL] = "true"
    with pytest.raises(Refused, match="the name shop-pay-api-1 on the shared network"):
        cluster.deploy(cluster.deployer, "shop", spec)


def test_stack_from_dockers_client_keeps_its_names(cluster: StacksWithUsers) -> None:
    spec = on_proxy("wiki_web")
    spec.annotations.labels[STACK_LABEL] = "wiki"
    cluster.write(ROOT, lambda: service.create(cluster.store, spec, cluster.ids, ""))
    with pytest.raises(Refused, match="the name wiki_db on the shared network"):
        cluster.deploy(cluster.deployer, "shop", on_proxy("shop_web", "wiki_db"))


def test_declared_volume_is_the_stacks_after_an_admins_deployment(cluster: StacksWithUsers) -> None:
    def mounting(name: str, source: str, *, is_declared: bool = True) -> api.ServiceSpec:
        spec = spec_of(name, volume(f"source: '{source}'"))
        # Each spec differs from the last one, because nobody checks an unchanged service.
        spec.task.force_update = cluster.store.store_version
        if is_declared:
            spec.task.container.mounts[0].volume_labels[STACK_LABEL] = name.partition("_")[0]
        return spec

    with pytest.raises(Refused, match="let an admin deploy the file once"):
        cluster.deploy(cluster.deployer, "shop", mounting("shop_db", "pg_data"))
    specs = [mounting("shop_db", "pg_data"), mounting("shop_a", "bank_new")]
    cluster.deploy(ROOT, "shop", *specs, mounting("shop_b", "certs", is_declared=False))
    cluster.deploy(cluster.deployer, "shop", mounting("shop_db", "pg_data"))
    for name, source in (("shop_a", "bank_new"), ("shop_b", "certs")):
        with pytest.raises(Refused, match=f"volume {source}"):
            cluster.deploy(cluster.deployer, "shop", mounting(name, source))


def test_network_and_secret_may_have_names_of_their_own(cluster: StacksWithUsers) -> None:
    def deploy(caller: api.Caller, **objects_) -> None:
        request = api.DeployStackRequest(name="shop", **objects_)
        cluster.write(caller, lambda: stack.deploy(cluster.store, request, cluster.ids, 1, "")[0])

    cluster.add_user("ops", stacks=["ops"], networks=["monitoring"])
    deploy(cluster.deployer, networks=[{"annotations": {"name": "app_network"}}])
    for name in (*ADDON_NETWORKS, "monitoring", "bank_new", "ops-net"):
        with pytest.raises(Refused, match=f"put network {name} into stack shop"):
            deploy(cluster.deployer, networks=[{"annotations": {"name": name}}])
    key = {"annotations": {"name": "key"}}
    with pytest.raises(Refused, match="let an admin deploy it once"):
        deploy(cluster.deployer, secrets=[key | {"data": b"1"}])
    deploy(ROOT, secrets=[key | {"data": b"1"}])
    deploy(cluster.deployer, secrets=[key | {"data": b"2"}])


def test_object_keeps_the_name_that_an_admin_gave_it(cluster: StacksWithUsers) -> None:
    store, spec = cluster.store, spec_of("web", "task {networks {network_id: 'none'}}")
    spec.annotations.labels[STACK_LABEL] = "shop"
    cluster.write(ROOT, lambda: service.create(store, spec, cluster.ids, ""))
    spec.replicated.replicas = 2
    cluster.write(cluster.deployer, update(cluster, spec))
    cluster.add_rows(api.Config(id="c", spec={"annotations": spec.annotations}))
    cluster.write(cluster.deployer, lambda: objects.replace(store.config("c"), ""))
    # Without its label, the service would belong to no stack.
    spec.annotations.labels.clear()
    assert "write service web" in refusal(cluster, update(cluster, spec))


def test_transaction_of_a_faulty_handler_is_refused(cluster: StacksWithUsers) -> None:
    cluster.deploy(cluster.deployer, "shop", spec_of("shop_web", container("args: 'x'")))
    row = cluster.store.service_by_name("shop_web")
    status = api.Change(task_status={"task_id": cluster.task_of("bank_db").id})
    refusal(cluster, lambda: api.Transaction(changes=[status]))
    refusal(cluster, lambda: objects.replace(copy_with(row, revision=1), ""))
    refusal(cluster, lambda: objects.create(api.User(id="u"), ""))
    cluster.write(cluster.deployer, lambda: objects.replace(row, ""))
    cluster.write(cluster.viewer, api.Transaction)


def test_reference_is_judged_by_its_id(cluster: StacksWithUsers) -> None:
    key = cluster.store.get_by_name(api.Secret, "bank_key").id
    spec = spec_of("shop_web", container(f"secrets {{secret_id: '{key}' secret_name: 'shop_key'}}"))
    assert "secret bank_key" in refusal(cluster, update(cluster, spec))


def test_objects_neither_enter_nor_leave_a_stack(cluster: StacksWithUsers) -> None:
    store, ids = cluster.store, cluster.ids
    for name, stack_name in (("shop_web", "bank"), ("shop_web", "pr-1"), ("bank_db", "shop")):
        spec = spec_of(
            "shop_web", f"annotations {{name: '{name}' {label(STACK_LABEL, stack_name)}}}"
        )
        assert f"service {name}" in refusal(cluster, update(cluster, spec))
    for annotations in (
        named("key"),
        named("bank_new"),
        named("bank_new", **{STACK_LABEL: "shop"}),
        named("pr-1_x_new", **{STACK_LABEL: "pr-1_x"}),
        named("shop_new", **{"swarm.certificate": "x"}),
    ):
        config = api.ConfigSpec(annotations=annotations, data=b"x")
        refusal(cluster, lambda config=config: secrets_configs.create(store, config, ids, ""))
    refusal(cluster, lambda: objects.remove(store, api.Service, cluster.id_of("bank_db"), ""))
    refusal(cluster, lambda: objects.replace(store.node("n1"), ""))
    refusal(cluster, lambda: objects.replace(cluster.user_of(cluster.deployer), ""))
    own_viewer = cluster.add_user("reader", api.USER_ROLE_VIEWER, stacks=["shop"])
    refusal(cluster, lambda: stack.remove(store, "shop", "")[0], own_viewer)


def test_only_admins_choose_subnets_and_volume_options(cluster: StacksWithUsers) -> None:
    store, ids = cluster.store, cluster.ids
    for fields in ({"subnet": "8.8.8.0/24"}, {"ingress": True}):
        spec = api.NetworkSpec(annotations=named("shop_x"), **fields)
        refusal(cluster, lambda spec=spec: networks.create(store, spec, ids, ""))
    cluster.write(
        cluster.deployer, lambda: volumes.create(store, api.Volume(name="shop_a"), ids, "")
    )
    refusal(cluster, lambda: volumes.create(store, api.Volume(name="bank_a"), ids, ""))
    share = api.Volume(name="shop_share", options={"type": "nfs", "device": ":/shop"})
    refusal(cluster, lambda: volumes.create(store, share, ids, ""))
    cluster.write(ROOT, lambda: volumes.create(store, share, ids, ""))
    cluster.deploy(cluster.deployer, "shop", spec_of("shop_web", volume("source: 'shop_share'")))


def test_access_from_an_admin_is_neither_kept_nor_restored(cluster: StacksWithUsers) -> None:
    store, key = cluster.store, cluster.id_of("shop_web")
    cluster.deploy(ROOT, "shop", spec_of("shop_web", BIND))
    refusal(cluster, update(cluster, spec_of("shop_web", BIND + container("image: 'evil'"))))
    hooked = spec_of("shop_web", f"annotations {{{label('swarm.snapshot.after')}}}")
    assert "snapshot commands" in refusal(cluster, update(cluster, hooked))
    cluster.deploy(cluster.deployer, "shop", spec_of("shop_web"))
    assert "folder /" in refusal(cluster, lambda: service.rollback(store, key, 0, 1, ""))
    request = api.RollbackStackRequest(name="shop", to=2)
    refusal(
        cluster, lambda: stack_rollback.rollback(store, request, cluster.ids, cluster.now_ns, "")[0]
    )


def test_options_stored_later_lock_nobody_out_of_a_task(cluster: StacksWithUsers) -> None:
    cluster.deploy(cluster.deployer, "shop", spec_of("shop_web", volume("source: 'shop_d'")))
    cluster.add_rows(api.Volume(id="v", name="shop_d", options={"type": "nfs"}))
    request = api.ReadFilesRequest(task_id=cluster.task_of("shop_web").id)
    cluster.call(cluster.deployer, "ReadFiles", request)


def test_snapshot_command_waits_for_the_end_of_host_access(cluster: StacksWithUsers) -> None:
    hook = f"annotations {{{label('swarm.snapshot.before')}}}"
    cluster.deploy(cluster.deployer, "shop", spec_of("shop_new", hook))
    cluster.deploy(ROOT, "shop", spec_of("shop_db", BIND + "replicated {replicas: 0}"))
    hooked = update(cluster, spec_of("shop_db", hook))
    assert "snapshot commands" in refusal(cluster, hooked)
    cluster.deploy(ROOT, "shop", spec_of("shop_db", BIND))
    cluster.silent.add("n1")  # The task with host access doesn't stop.
    cluster.deploy(ROOT, "shop", spec_of("shop_db", "replicated {replicas: 0}"))
    assert "snapshot commands" in refusal(cluster, hooked)
    cluster.silent.clear()
    cluster.deploy(ROOT, "shop", spec_of("shop_db", BIND))
    cluster.deploy(ROOT, "shop", spec_of("shop_db"))
    cluster.pass_time(12)
    cluster.write(cluster.deployer, hooked)


def test_namesake_of_a_deployer_keeps_unnamed_images(cluster: StacksWithUsers) -> None:
    def remove(key: str) -> None:
        removal = images.remove(cluster.store, key, False, "ci")
        cluster.write(cluster.deployer, lambda: removal.transaction)

    remove(cluster.load_image(cluster.deployer))
    foreign = cluster.load_image(api.Caller(kind=api.CALLER_KIND_SOCKET, who="ci"))
    with pytest.raises(Refused, match="somebody else has added"):
        remove(foreign)


def test_deployer_changes_only_own_image_names(cluster: StacksWithUsers) -> None:
    store, deployer = cluster.store, cluster.deployer
    cluster.add_user("old", stacks=["shop-old"])
    for name in ("shop/web:1", "shop-web", "shop-my-app:2", "pr-3/web", "pr-3-web"):
        cluster.load_image(deployer, name)
    cluster.deploy(ROOT, "bank", spec_of("bank_db", container("image: 'shop/web:1'")))
    cluster.deploy(ROOT, "shop", spec_of("shop_agent", BIND + container("image: 'shop/a'")))
    for name in (
        "postgres:16",
        "bank/db",
        "shop",
        "shop-old-web",
        "x.io/shop/a",
        "pr-eu.example.com/bank/db",
        "pr-eu:5000/db",
        "shop/web:1",
        "shop/a",
    ):
        with pytest.raises(Refused, match="image name"):
            cluster.load_image(deployer, "shop/ok", name)
    own, foreign = cluster.load_image(deployer), cluster.load_image(ROOT)
    refusal(cluster, lambda: images.remove(store, foreign, True, "").transaction)
    cluster.write(deployer, lambda: images.prune(store, False, "", {own}).transaction)
    cluster.write(deployer, lambda: images.remove(store, "shop-web", False, "").transaction)


def test_image_of_another_stack_is_safe_from_deployers(cluster: StacksWithUsers) -> None:
    store, deployer = cluster.store, cluster.deployer
    key = cluster.load_image(ROOT, "shop/lib:1")
    text = container("image: 'shop/lib:1'") + "task {networks {network_id: 'none'}}"
    cluster.write(
        ROOT, lambda: service.create(store, spec_of("shop-eu_web", text), cluster.ids, "")
    )
    cluster.deploy(ROOT, "shop-eu", spec_of("shop-eu_db"))
    cluster.load_image(deployer, "shop/lib:2")
    for name in ("shop/lib:1", "shop-eu-web"):
        with pytest.raises(Refused, match="image name"):
            cluster.load_image(deployer, name)
    # The service still runs the image that has now lost its name.
    cluster.load_image(ROOT, "shop/lib:1")
    cluster.write(deployer, lambda: objects.replace(store.get(api.Image, key), ""))
    image = copy_with(store.get(api.Image, key))
    image.names.append("shop/mine:1")
    cluster.write(deployer, lambda: objects.replace(image, ""))
    assert "because of service shop-eu_web" in refusal(
        cluster, lambda: objects.delete_row(image, "")
    )
    image.registry_digests["postgres:16"] = key
    assert "image name postgres:16" in refusal(cluster, lambda: objects.replace(image, ""))


def test_deployer_neither_replaces_nor_removes_sent_files(cluster: StacksWithUsers) -> None:
    store, deployer, name = cluster.store, cluster.deployer, "swarm/files:bank-1a"
    key = cluster.load_image(ROOT, name)
    mount = f"type: MOUNT_TYPE_IMAGE source: '{name}@{key}' target: '/a' read_only: true"
    cluster.deploy(ROOT, "bank", spec_of("bank_web", container(f"mounts {{{mount}}}")))
    with pytest.raises(Refused, match="image name"):
        cluster.load_image(deployer, name)
    # The next version takes the name, and the deployer gives the old image one of its own.
    cluster.load_image(ROOT, name)
    cluster.write(deployer, lambda: images.tag(store, key, "shop/mine", ""))
    image = store.get(api.Image, key)
    assert "because of service bank_web" in refusal(cluster, lambda: objects.delete_row(image, ""))


def test_archive_with_too_many_names_is_refused(cluster: StacksWithUsers) -> None:
    with pytest.raises(InvalidRequest, match="names at a time"):
        cluster.load_image(cluster.deployer, *["shop/web"] * (IMAGE_NAMES_MAX + 1))


def test_stacks_of_users_contain_no_other_stack(cluster: StacksWithUsers) -> None:
    for name in ("shop_old", "pr-1_old"):
        with pytest.raises(FailedPrecondition, match="belong to user ci"):
            cluster.write(
                ROOT,
                lambda n=name: stack.deploy(
                    cluster.store, stack_request(n), cluster.ids, cluster.now_ns, ""
                )[0],
            )
    config = copy_with(cluster.store.get_by_name(api.Config, "bank_conf"))
    config.spec.annotations.labels[STACK_LABEL] = "shop_old"
    spec = spec_of("bank_db", f"annotations {{{label(STACK_LABEL, 'shop_old')}}}")
    for build in (update(cluster, spec), lambda: objects.replace(config, "")):
        with pytest.raises(FailedPrecondition, match="belong to user ci"):
            cluster.write(ROOT, build)
    cluster.deploy(ROOT, "blog_old")
    for pattern in ("blog", "bl*"):
        with pytest.raises(FailedPrecondition, match="the stack blog_old"):
            cluster.add_user("bo", stacks=[pattern])


def test_confined_service_stays_off_process_nodes(cluster: StacksWithUsers) -> None:
    cluster.change_node("n1", lambda node: setattr(node.description.engine, "runtime", "process"))
    cluster.deploy(cluster.deployer, "shop", spec_of("shop_new"))
    assert "no container runtime" in cluster.pending(cluster.id_of("shop_new"))
    # An admin's update may keep the deployer's image or command.
    cluster.deploy(ROOT, "shop", spec_of("shop_new", container("args: 'x'")), spec_of("shop_own"))
    assert not cluster.task_of("shop_new").node_id
    assert cluster.task_of("shop_own").node_id


def fields_below(descriptor: Descriptor) -> set[str]:
    found = {field.full_name for field in descriptor.fields}
    for inner in filter(None, (field.message_type for field in descriptor.fields)):
        found |= set() if inner.GetOptions().map_entry else fields_below(inner)
    return found


def test_every_field_of_a_spec_is_free_or_has_a_rule() -> None:
    listed = {
        f"{message.DESCRIPTOR.full_name}.{name}"
        for message, fields in specs.FIELDS.items()
        if message is not api.Volume
        for name in f"{fields.free} {fields.ruled}".split()
    }
    roots = (api.ServiceSpec, api.NetworkSpec, api.SecretSpec, api.ConfigSpec)
    assert listed == {name for root in roots for name in fields_below(root.DESCRIPTOR)}


def test_unlisted_field_is_for_admins(cluster: StacksWithUsers, monkeypatch) -> None:
    names = specs._NAMES_BY_TYPE
    monkeypatch.setitem(names, api.ContainerSpec, names[api.ContainerSpec] - {"tty"})
    spec = spec_of("shop_web", container("tty: true"))
    assert "may not set tty in service shop_web" in refusal(cluster, update(cluster, spec))
    cluster.write(ROOT, update(cluster, spec))
