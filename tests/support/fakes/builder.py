"""The calls of a fake manager that deploys stacks with the real core, and pretends to build."""

import json

import grpc

from swarm import api
from swarm.compose.files.sent_files import Listing
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.ownership import find_source
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.controlapi.stacks.removed_services import list_environments
from swarm.manager.core.controlapi.stacks.stack_images import StackImages
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.plan import plan
from swarm.manager.core.store import Store
from swarm.model.images.file_trees import TREE_LABEL, hash_tree
from swarm.model.images.reference import scope_build_digest
from tests.support.cores.small_cluster import SmallCluster
from tests.support.fakes.rejections import reject


class Builder:
    """Keeps images and services in a real store. Every build gives a new image."""

    served_calls = (
        "BuildImage",
        "ListImages",
        "GetImage",
        "TagImage",
        "ResolveImages",
        "PullImage",
        "DeployStack",
        "Plan",
        "GetCaller",
    )

    def __init__(self, swarmctl) -> None:
        self.swarmctl = swarmctl
        self.cluster = SmallCluster()
        self.cluster.add_node("m1")
        self.built: list[api.BuildSettings] = []
        self.user = api.User(spec={"role": api.USER_ROLE_ADMIN})
        self.planned_names: list[str] = []
        # The names of the images that a registry has.
        self.published: set[str] = set()
        self.lost: set[str] = set()
        self.failing = self.output = ""
        self.while_building = lambda: None

    def run(self, *words: str) -> list[str]:
        """Run a command, and return the services whose images it has built."""
        before = len(self.built)
        done = self.swarmctl(*words)
        assert done.code == 0, done.err
        return [one.names[0].removeprefix("shop-").split(":")[0] for one in self.built[before:]]

    def plan(self, *words: str) -> tuple[list[str], list[str]]:
        """Return the services whose images would be built, and those that would be changed."""
        done = self.swarmctl(*words, "--plan", "--format=json")
        answer = json.loads(done.out)
        assert done.code == (2 if answer["Builds"] or answer["Objects"] else 0)
        return (
            [build["Service"].removeprefix("shop_") for build in answer["Builds"]],
            [changed["Name"].removeprefix("shop_") for changed in answer["Objects"]],
        )

    def image_of(self, service: str) -> str:
        row = self.cluster.store.service_by_name(f"shop_{service}")
        return self.cluster.store.spec(row.id, row.revision).task.container.image.partition("@")[2]

    def add_image(self, *names: str) -> api.Image:
        self.cluster.now += 1
        image = api.Image(id=f"sha256:{len(self.cluster.store.images()) + 1:064}", names=names)
        self.cluster.apply([images.register(self.cluster.store, [image], "me")])
        return image

    def BuildImage(self, requests, context):
        settings = next(requests).settings
        yield api.ImageProgress(text=f"{self.output}building\n")
        if settings.names[0] == self.failing:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "it failed")
        self.while_building()
        self.built.append(settings)
        yield api.ImageProgress(images=[self.add_image(*settings.names)])

    def ListImages(self, _request, _context):
        return api.ListImagesResponse(images=self.cluster.store.images())

    def GetImage(self, request, context):
        image = images.find(self.cluster.store, request.reference)
        if image is None:
            context.abort(grpc.StatusCode.NOT_FOUND, "no such image")
        return api.GetImageResponse(image=image, config=b"" if image.id in self.lost else b"{}")

    def ResolveImages(self, request, _context):
        missing = api.ResolvedImage(failure=api.RESOLVE_FAILURE_MISSING, error="It is missing.")
        published = api.ResolvedImage(digest=f"sha256:{'f' * 64}")
        store, response = self.cluster.store, api.ResolveImagesResponse()
        for query in request.queries:
            known = images.resolve_locally(
                store, query.reference, "", only_registry=query.only_registry
            )
            response.images.append(
                known or (published if query.reference in self.published else missing)
            )
            if known is None and query.stack:
                StackImages(store, query.stack).add_kept(query, response.images[-1])
        yield response

    def PullImage(self, request, context):
        if request.reference not in self.published:
            context.abort(grpc.StatusCode.NOT_FOUND, "no such image")
        yield api.ImageProgress(images=[self.add_image(request.reference)])

    def TagImage(self, request, _context):
        store, digests = self.cluster.store, request.build_digests
        if self.user.spec.role != api.USER_ROLE_ADMIN:
            digests = [scope_build_digest(digest, request.target) for digest in digests]
        self.cluster.apply([images.tag(store, request.source, request.target, "me", digests)])
        return api.TagImageResponse()

    def DeployStack(self, request, context):
        cluster = self.cluster
        try:
            change, done = stack.deploy(cluster.store, request, cluster.ids, cluster.now_ns, "me")
        except InvalidRequest as error:
            _reject(context, error)
        if not request.plan:
            cluster.apply([change])
        source = request.data_from or find_source(cluster.store, request.name)
        last = list_environments(cluster.store, request.name)
        return api.DeployStackResponse(changes=done, data_from=source, last_environments=last)

    def GetCaller(self, _request, _context):
        return api.GetCallerResponse(user=self.user)

    def Plan(self, request, context):
        self.planned_names = [*request.image_names]
        copy = Store.from_image(self.cluster.store.snapshot(0, 0, api.ConfState()))
        try:
            return plan(copy, request.changes, self.cluster.ids, 1)
        except InvalidRequest as error:
            return _reject(context, error)


def _reject(context, error: InvalidRequest):
    code = grpc.StatusCode.FAILED_PRECONDITION
    return reject(context, code, error.message, error.kind, error.subject)


class DeployingManagers(Builder):
    """Also lists the store's services, and the `volumes` that a test gives it."""

    served_calls = (
        *Builder.served_calls,
        "ListServices",
        "GetService",
        "ListNetworks",
        "ListVolumes",
    )

    def __init__(self, swarmctl) -> None:
        super().__init__(swarmctl)
        self.volumes: list[api.Volume] = []

    def refuse(self, *words: str) -> str:
        """Run a command that must fail and change nothing. Return its errors."""
        version, done = self.cluster.store.store_version, self.swarmctl(*words)
        assert (done.code, self.cluster.store.store_version) == (1, version), done.err
        return done.err

    def upload(self, _client, name: str, _path, listing: Listing, _announce) -> str:
        """Stand in for the upload of a folder's image, and return its id."""
        tree = hash_tree(listing.entries)
        image = api.Image(id=f"sha256:{tree[-64:]:0>64}", names=[name], labels={TREE_LABEL: tree})
        self.cluster.apply([images.register(self.cluster.store, [image], "me")])
        return image.id

    def spec_of(self, name: str) -> api.ServiceSpec:
        return next(view.spec for view in self.list_views() if view.service.name == f"shop_{name}")

    def list_views(self) -> list[api.ServiceView]:
        store = self.cluster.store
        return [api.ServiceView(service=s, spec=store.current_spec(s.id)) for s in store.services()]

    def ListServices(self, request, _context):
        wanted, views = set(request.references), self.list_views()
        found = [v for v in views if not wanted or wanted & {v.service.name, v.service.id}]
        return api.ListServicesResponse(services=found)

    def GetService(self, request, context):
        for view in self.list_views():
            if request.reference in (view.service.name, view.service.id):
                return api.GetServiceResponse(service=view)
        return context.abort(grpc.StatusCode.NOT_FOUND, "no such service")

    def ListNetworks(self, _request, _context):
        return api.ListNetworksResponse(networks=self.cluster.store.rows(api.Network))

    def ListVolumes(self, _request, _context):
        return api.ListVolumesResponse(volumes=self.volumes)
