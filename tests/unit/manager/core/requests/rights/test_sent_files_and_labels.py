"""A deployer reads neither the sent files nor the labels of another stack."""

import hashlib

import pytest
from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.errors import Refused
from swarm.model.docker import certificate_configs
from swarm.model.images.file_trees import build_config
from swarm.model.stacks.project_files import files_image_name
from swarm.model.stacks.stacks import RUN_LABEL, STACK_LABEL
from tests.support.cores.stacks_with_users import MARKER, StacksWithUsers, spec_of
from tests.support.users import ROOT

FOREIGN = "may not read the sent files of stack bank"
BANK_NAME = files_image_name("bank", "./site")


@pytest.fixture
def cluster() -> StacksWithUsers:
    return StacksWithUsers()


def digest_of(text: str) -> str:
    return f"sha256:{hashlib.sha256(text.encode()).hexdigest()}"


def register(cluster: StacksWithUsers, caller: api.Caller, image: api.Image) -> None:
    cluster.write(caller, lambda: images.register(cluster.store, [image], "", caller.user_id))


def send_files(
    cluster: StacksWithUsers, stack: str, content: str = "", caller: api.Caller = ROOT
) -> api.Image:
    """Store the image of a stack's ./site. Equal contents have the same layer."""
    name, content = files_image_name(stack, "./site"), content or stack
    digests = [digest_of(one) for one in (f"manifest {name}{content}", name + content, content)]
    image = api.Image(
        id=digests[0],
        config_digest=digests[1],
        names=[name],
        labels=build_config(name, {})["config"]["Labels"],
        blobs=[{"digest": one} for one in digests],
    )
    register(cluster, caller, image)
    return image


def list_reads(reference: str) -> list[tuple[str, Message]]:
    return [
        ("GetImage", api.GetImageRequest(reference=reference)),
        ("SaveImage", api.SaveImageRequest(references=["postgres", reference])),
        ("TagImage", api.TagImageRequest(source=reference, target="shop/mine")),
        ("RemoveImage", api.RemoveImageRequest(reference=reference)),
        ("BuildImage", api.BuildImageRequest(settings={"bases": [reference]})),
        ("ResolveImages", api.ResolveImagesRequest(queries=[{"reference": reference}])),
    ]


def mounting(name: str, source: str) -> api.ServiceSpec:
    mount = f"type: MOUNT_TYPE_IMAGE source: '{source}' target: '/a' read_only: true"
    return spec_of(name, f"task {{container {{mounts {{{mount}}}}}}}")


def running(name: str, image: str) -> api.ServiceSpec:
    spec = spec_of(name)
    spec.task.container.image = image
    return spec


def test_no_call_reads_another_stacks_sent_files(cluster: StacksWithUsers) -> None:
    old, own = send_files(cluster, "bank", "old"), send_files(cluster, "shop")
    send_files(cluster, "bank")
    unsent = files_image_name("bank", "./later")
    spellings = (BANK_NAME, f"docker.io/{BANK_NAME}", unsent, f"shop/a@{old.id}")
    for reference in (*spellings, old.id, old.id[7:13], old.config_digest):
        for method, request in list_reads(reference):
            with pytest.raises(Refused, match=FOREIGN) as refused:
                cluster.call(cluster.deployer, method, request)
            assert old.id[7:19] not in str(refused.value)
    for reference in (own.id, *own.names, files_image_name("shop", "./later"), "bank/db"):
        for method, request in list_reads(reference):
            cluster.call(cluster.deployer, method, request)


def test_no_container_gets_another_stacks_sent_files(cluster: StacksWithUsers) -> None:
    foreign, own = send_files(cluster, "bank"), send_files(cluster, "shop")
    for spec in (
        mounting("shop_web", f"{BANK_NAME}@{foreign.id}"),
        mounting("shop_web", f"{own.names[0]}@{foreign.id}"),
        running("shop_web", BANK_NAME),
        running("shop_web", f"shop/web@{foreign.id}"),
        running("shop_web", files_image_name("bank", "./later")),
    ):
        with pytest.raises(Refused, match=FOREIGN):
            cluster.deploy(cluster.deployer, "shop", spec)
    cluster.deploy(cluster.deployer, "shop", mounting("shop_web", f"{own.names[0]}@{own.id}"))


def test_stack_keeps_the_files_that_an_admin_gave_it(cluster: StacksWithUsers) -> None:
    spec = mounting("shop_web", f"{BANK_NAME}@{send_files(cluster, 'bank').id}")
    cluster.deploy(ROOT, "shop", spec)
    spec.replicated.replicas = 2
    cluster.deploy(cluster.deployer, "shop", spec)
    assert cluster.store.current_spec(cluster.id_of("shop_web")).replicated.replicas == 2


def test_loaded_image_cannot_wrap_foreign_sent_files(cluster: StacksWithUsers) -> None:
    foreign = send_files(cluster, "bank")
    for image in (
        api.Image(id=foreign.id),
        api.Image(id=digest_of("index"), blobs=[{"digest": foreign.id}]),
        api.Image(id=digest_of("manifest"), blobs=[{"digest": foreign.config_digest}]),
    ):
        image.names.append("shop/mine")
        with pytest.raises(Refused, match=FOREIGN):
            register(cluster, cluster.deployer, image)


def test_registry_serves_a_blob_only_to_who_has_sent_it(cluster: StacksWithUsers) -> None:
    def download(digest: str) -> None:
        request = api.CheckRegistryAccessRequest(blob_digest=digest)
        cluster.call(cluster.deployer, "CheckRegistryAccess", request)

    foreign = send_files(cluster, "bank", "same")
    for blob in foreign.blobs:
        with pytest.raises(Refused, match=FOREIGN):
            download(blob.digest)
    for blob in send_files(cluster, "shop", "same", cluster.deployer).blobs:
        download(blob.digest)
    download(digest_of("a layer of an ordinary image"))


def answers_with(image: api.Image) -> list[Message]:
    on_node = {"digests": [image.id]}
    item = {"kind": api.DISK_ITEM_KIND_IMAGE, "id": image.id, "config_digest": image.config_digest}
    attributes = {**image.labels, "name": image.config_digest}
    event = {"kind": "image", "id": image.config_digest, "attributes": attributes}
    return [
        api.ListImagesResponse(images=[image]),
        api.ListNodesResponse(nodes=[{"node": {"description": {"images": on_node}}}]),
        api.WatchResponse(events=[{"object": {"node": {"description": {"images": on_node}}}}]),
        api.NodeDiskUsage(items=[item]),
        api.EventsResponse(events=[event]),
    ]


def test_no_answer_has_digests_of_foreign_sent_files(cluster: StacksWithUsers) -> None:
    removed, stored = send_files(cluster, "bank", "old"), send_files(cluster, "bank")
    cluster.write(ROOT, lambda: images.remove(cluster.store, removed.id, True, "").transaction)
    for image in (removed, stored):
        kept = api.NodeView(node={"description": {"images": {"kept": [{"key": image.id}]}}})
        for answer in (*answers_with(image), api.ListNodesResponse(nodes=[kept])):
            shown = str(cluster.show(cluster.deployer, answer))
            assert not [blob for blob in image.blobs if blob.digest in shown]
    shared = api.Image(id=digest_of("db"), config_digest=digest_of("config"), names=["bank/db:1"])
    register(cluster, ROOT, shared)
    for image in (send_files(cluster, "shop"), shared):
        for answer in answers_with(image):
            assert cluster.show(cluster.deployer, answer) == answer


def test_hidden_images_keep_distinct_ids_in_disk_usage(cluster: StacksWithUsers) -> None:
    ids = [send_files(cluster, "bank", content).id for content in "aab"]
    usage = api.NodeDiskUsage(items=[{"kind": api.DISK_ITEM_KIND_IMAGE, "id": key} for key in ids])
    first, same, other = (item.id for item in cluster.show(cluster.deployer, usage).items)
    assert first == same != other


def list_labelled(stack: str, labels: dict[str, str]) -> list[Message]:
    labels = {STACK_LABEL: stack, **labels}
    named = {"annotations": {"name": f"{stack}_new", "labels": labels}}
    spec = {**named, "task": {"container": {"labels": labels}}}
    events = [
        {"kind": "container", "attributes": {**labels, "name": f"{stack}-new-1", "exitCode": "1"}}
    ]
    return [
        api.ListServicesResponse(services=[{"spec": spec}]),
        api.WatchResponse(events=[{"object": {"service_revision": {"spec": spec}}}]),
        api.ListNetworksResponse(networks=[{"spec": named}]),
        api.ListSecretsResponse(secrets=[{"spec": named}]),
        api.ListConfigsResponse(configs=[{"spec": named}]),
        api.ListVolumesResponse(volumes=[{"name": f"{stack}_data", "labels": labels}]),
        api.EventsResponse(events=events),
    ]


@pytest.mark.parametrize(
    "key", ["traefik.http.middlewares.a.basicauth.users", "reason", "swarm.addon.TOKEN"]
)
def test_labels_are_shown_only_in_own_stacks(cluster: StacksWithUsers, key: str) -> None:
    labels = {key: MARKER, RUN_LABEL: "true"}
    for answer in list_labelled("shop", labels):
        assert cluster.show(cluster.deployer, answer) == answer
    public = list_labelled("bank", {RUN_LABEL: "true"})
    for caller in (cluster.deployer, cluster.viewer):
        assert [cluster.show(caller, one) for one in list_labelled("bank", labels)] == public


def test_container_event_belongs_to_its_services_stack(cluster: StacksWithUsers) -> None:
    for service, stack, is_shown in (("shop_web", "bank", True), ("bank_db", "shop", False)):
        labels = {"com.docker.swarm.service.name": service, STACK_LABEL: stack, "a": MARKER}
        answer = api.EventsResponse(events=[{"kind": "container", "attributes": labels}])
        assert (MARKER in str(cluster.show(cluster.deployer, answer))) == is_shown


def test_deployer_reads_the_status_of_certificates(cluster: StacksWithUsers) -> None:
    named = {"name": "certificate", "labels": {certificate_configs.LABEL: "", "status": "Valid"}}
    answer = api.ListConfigsResponse(configs=[{"spec": {"annotations": named}}])
    assert cluster.show(cluster.deployer, answer) == answer
