"""A deployer has no way to read the files that another stack has sent."""

import pytest

from swarm import api
from swarm.manager.core.controlapi import images
from swarm.manager.core.errors import Refused
from swarm.model.images.file_trees import NAME_LABEL
from tests.support.cores.stacks_with_users import StacksWithUsers, spec_of
from tests.support.users import ROOT

NAME = "swarm/files:bank-1a"
ID, CONFIG, LAYER, OTHER = (f"sha256:{letter * 64}" for letter in "abcd")
FOREIGN = "User ci may not read the image .*, which belongs to stack bank"


def register(cluster: StacksWithUsers, caller: api.Caller, image: api.Image) -> None:
    cluster.write(caller, lambda: images.register(cluster.store, [image], caller.who))


def mounting(name: str, source: str) -> api.ServiceSpec:
    mount = f"type: MOUNT_TYPE_IMAGE source: '{source}' target: '/a' read_only: true"
    return spec_of(name, f"task {{container {{mounts {{{mount}}}}}}}")


@pytest.fixture(params=["newest", "replaced"])
def cluster(request: pytest.FixtureRequest) -> StacksWithUsers:
    made = StacksWithUsers()
    blobs = [api.ImageBlob(digest=digest, size_bytes=1) for digest in (ID, CONFIG, LAYER)]
    image = api.Image(id=ID, config_digest=CONFIG, blobs=blobs, labels={NAME_LABEL: NAME})
    image.names[:] = [NAME] if request.param == "newest" else []
    register(made, ROOT, image)
    return made


def test_only_the_owner_reads_the_image(cluster: StacksWithUsers) -> None:
    owner = cluster.add_user("teller", stacks=["bank"])
    calls = [
        *(("SaveImage", api.SaveImageRequest(references=[one])) for one in ("aaaa", CONFIG)),
        ("BuildImage", api.BuildImageRequest(settings={"bases": [f"shop/web@{ID}"]})),
        ("GetImage", api.GetImageRequest(reference=f"shop/web@{ID}", fetch=True)),
        ("CheckRegistryAccess", api.CheckRegistryAccessRequest(read_digest=ID)),
        ("CheckRegistryAccess", api.CheckRegistryAccessRequest(read_digest=CONFIG)),
    ]
    for method, request in calls:
        cluster.call(owner, method, request)
        with pytest.raises(Refused, match=FOREIGN):
            cluster.call(cluster.deployer, method, request)


def test_other_images_and_own_files_stay_readable(cluster: StacksWithUsers) -> None:
    register(cluster, ROOT, api.Image(id=OTHER, names=["bank/web:1"]))
    request = api.SaveImageRequest(references=["bank/web:1", "swarm/files:shop-1a"])
    cluster.call(cluster.deployer, "SaveImage", request)


def test_other_stack_neither_runs_nor_mounts_it(cluster: StacksWithUsers) -> None:
    specs = [mounting("shop_web", one) for one in (f"swarm/files:shop-1a@{ID}", f"{NAME}@{OTHER}")]
    for image in (f"shop/web@{ID}", NAME, "docker.io/swarm/files:bank-2b"):
        specs.append(spec_of("shop_web"))
        specs[-1].task.container.image = image
    for spec in specs:
        with pytest.raises(Refused, match=FOREIGN):
            cluster.deploy(cluster.deployer, "shop", spec)


def test_other_stack_cannot_make_it_its_own(cluster: StacksWithUsers) -> None:
    with pytest.raises(Refused, match=FOREIGN):
        cluster.write(cluster.deployer, lambda: images.tag(cluster.store, ID, "shop/loot", "ci"))
    for part in (ID, CONFIG):
        wrapper = api.Image(id=OTHER, names=["shop/loot"], blobs=[{"digest": part}])
        with pytest.raises(Refused, match=FOREIGN):
            register(cluster, cluster.deployer, wrapper)


def test_copy_of_a_stack_keeps_the_originals_files(cluster: StacksWithUsers) -> None:
    spec = mounting("shop_copy", f"{NAME}@{ID}")
    cluster.deploy(ROOT, "shop", spec)
    spec.task.container.env.append("CHANGED=1")
    cluster.deploy(cluster.deployer, "shop", spec)


def test_answers_hide_the_digests_of_its_layers(cluster: StacksWithUsers) -> None:
    owner, image = cluster.add_user("teller", stacks=["bank"]), cluster.store.image(ID)
    for answer in (
        api.ListImagesResponse(images=[image]),
        api.GetImageResponse(image=image, config=LAYER.encode()),
        api.ImageProgress(images=[image]),
    ):
        assert LAYER in str(cluster.show(owner, answer))
        assert LAYER not in str(cluster.show(cluster.deployer, answer))
        assert LAYER not in str(cluster.show(cluster.viewer, answer))
