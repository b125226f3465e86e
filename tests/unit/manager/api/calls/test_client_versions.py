"""A client that is too old is told to upgrade, and the last release's keeps working."""

import pytest

from swarm import api
from swarm.manager.api.calls import client_versions
from swarm.manager.api.calls.client_versions import check_client
from swarm.manager.core.controlapi import objects
from swarm.manager.core.errors import InvalidRequest
from swarm.model.cluster.features import FEATURE_LEVEL, PEER_LEVEL_MIN
from swarm.model.messages import copy_with
from swarm.model.stacks.project_files import COPY_FOLDER, PATH_LABEL, files_image_name
from tests.support.cores.stacks_with_users import StacksWithUsers, spec_of

TOO_OLD = "too old for this cluster.*Upgrade it"


def with_router(router: str) -> api.ServiceSpec:
    spec = spec_of("shop_web")
    for option, value in {"rule": "Host(`a.test`)", "tls": "true", "service": router}.items():
        spec.annotations.labels[f"traefik.http.routers.{router}.{option}"] = value
    return spec


def test_client_two_releases_behind_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    store, request = StacksWithUsers().store, api.ListServicesRequest()
    for level in (0, PEER_LEVEL_MIN, FEATURE_LEVEL + 1):
        check_client(store, level, request)
    monkeypatch.setattr(client_versions, "PEER_LEVEL_MIN", 6)
    for level in (0, 5):
        with pytest.raises(InvalidRequest, match=TOO_OLD):
            check_client(store, level, request)


def test_domain_as_labels_reveals_a_client_without_a_level() -> None:
    store, spec = StacksWithUsers().store, with_router("shop_web-80")
    for request in (
        api.CreateServiceRequest(spec=spec),
        api.UpdateServiceRequest(spec=spec),
        api.DeployStackRequest(services=[spec_of("shop_db"), spec]),
    ):
        check_client(store, FEATURE_LEVEL, request)
        with pytest.raises(InvalidRequest, match=TOO_OLD):
            check_client(store, 0, request)


def test_own_and_deployed_routers_pass() -> None:
    cluster = StacksWithUsers()
    check_client(cluster.store, 0, api.CreateServiceRequest(spec=with_router("shop_web-admin")))
    own = with_router("shop_web-443")
    del own.annotations.labels["traefik.http.routers.shop_web-443.service"]
    check_client(cluster.store, 0, api.CreateServiceRequest(spec=own))
    deployed = with_router("site-80")
    deployed.annotations.name = "site"
    with pytest.raises(InvalidRequest, match=TOO_OLD):
        check_client(cluster.store, 0, api.CreateServiceRequest(spec=deployed))
    cluster.create_service("site", deployed)
    check_client(cluster.store, 0, api.UpdateServiceRequest(spec=deployed))


def deploy_files(image_id: str, data: bytes) -> api.DeployStackRequest:
    spec = spec_of("shop_web")
    spec.task.ClearField("networks")
    mounts, image = spec.task.container.mounts, f"{files_image_name('shop', '.')}@{image_id}"
    labels = {PATH_LABEL: "."}
    mounts.add(type=api.MOUNT_TYPE_VOLUME, source="app", target="/app", volume_labels=labels)
    mounts.add(type=api.MOUNT_TYPE_IMAGE, source=image, target=f"{COPY_FOLDER}/app")
    file = api.FileTarget(name=f"{COPY_FOLDER}/app/motd")
    spec.task.container.secrets.add(secret_id="motd", secret_name="motd", file=file)
    secret = api.SecretSpec(annotations={"name": "motd"}, data=data)
    return api.DeployStackRequest(services=[spec], secrets=[secret])


@pytest.mark.parametrize("edit", [("new", b"old"), ("old", b"new")])
def test_client_without_a_level_cannot_edit_a_writable_path(edit) -> None:
    cluster, first = StacksWithUsers(), deploy_files("old", b"old")
    check_client(cluster.store, 0, first)
    cluster.add_rows(api.Secret(id="motd", spec=first.secrets[0]))
    cluster.update_service(cluster.id_of("shop_web"), first.services[0])
    check_client(cluster.store, 0, first)
    check_client(cluster.store, FEATURE_LEVEL, deploy_files(*edit))
    with pytest.raises(InvalidRequest, match=TOO_OLD):
        check_client(cluster.store, 0, deploy_files(*edit))
    halfway = copy_with(cluster.store.cluster(), feature_level=5)
    cluster.apply([objects.replace(halfway, "")])
    check_client(cluster.store, 0, deploy_files(*edit))
