"""A small cluster with the admin's stack `bank`, a deployer of `shop`, and a viewer."""

import itertools
from collections.abc import Callable

from google.protobuf.message import Message
from google.protobuf.text_format import Merge

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.cluster import users
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.requests import requests, rights
from swarm.manager.core.store import StoreObject
from swarm.model.messages import copy_with
from swarm.model.networks.domains import parse_domain
from tests.support.cores.routed_cluster import allow_domains
from tests.support.cores.small_cluster import SmallCluster
from tests.support.users import ROOT

MARKER = "hunter2"
PASSWORD_HASH = "{SHA}" + "a" * 27 + "="


def named(name: str, **labels: str) -> api.Annotations:
    return api.Annotations(name=name, labels=labels)


def spec_of(name: str, text: str = "") -> api.ServiceSpec:
    """Return a spec on its stack's network, with more fields in protobuf's text format."""
    spec = api.ServiceSpec(annotations=named(name), replicated=api.ReplicatedService(replicas=1))
    spec.task.container.image = "nginx"
    Merge(text, spec)
    if not spec.task.networks:
        spec.task.networks.add(network_id=f"{name.partition('_')[0]}_net")
    return spec


def site_of(
    name: str, entries: str, labels: dict[str, str] | None = None, **protections
) -> api.ServiceSpec:
    """Return a spec with these entries of x-domains. The first one gets the protections."""
    spec = spec_of(name)
    spec.annotations.labels.update(labels or {})
    spec.domains.extend(map(parse_domain, entries.split()))
    if protections:
        spec.domains[0].MergeFrom(api.Domain(**protections))
    return spec


def stack_request(name: str, *specs: api.ServiceSpec) -> api.DeployStackRequest:
    return api.DeployStackRequest(
        name=name,
        services=specs,
        networks=[api.NetworkSpec(annotations=named(f"{name}_net"))],
        secrets=[api.SecretSpec(annotations=named(f"{name}_key"), data=MARKER.encode())],
        configs=[api.ConfigSpec(annotations=named(f"{name}_conf"), data=MARKER.encode())],
    )


class StacksWithUsers(SmallCluster):
    def __init__(self) -> None:
        super().__init__()
        self._numbers = itertools.count(1)
        self.add_node("n1")
        path = api.DataPath(address="192.0.2.1", port=2377, mtu=1500, wireguard_key=b"k" * 32)
        self.change_node("n1", lambda node: node.description.data_path.CopyFrom(path))
        for name in ("proxy", "other"):
            spec = api.NetworkSpec(annotations=named(name))
            self.write(ROOT, lambda spec=spec: networks.create(self.store, spec, self.ids, "root"))
        ports = [api.PortRange(first=8000, last=8099)]
        self.deployer = self.add_user(
            "ci", stacks=["shop", "pr-*"], networks=["proxy"], ports=ports
        )
        self.viewer = self.add_user("vi", api.USER_ROLE_VIEWER)
        self.deploy(ROOT, "bank", spec_of("bank_db", f"task {{container {{env: 'A={MARKER}'}}}}"))
        self.deploy(self.deployer, "shop", spec_of("shop_web"))

    def add_user(self, name: str, role: int = api.USER_ROLE_DEPLOYER, **fields) -> api.Caller:
        spec = api.UserSpec(annotations=named(name), role=role, **fields)
        token = users.new_token(f"{name}key", api.TokenRequest(), self.now_ns, "root")
        self.write(ROOT, lambda: users.create(self.store, spec, token, self.ids))
        return rights.identify_token(self.store, token.id)

    def user_of(self, caller: api.Caller) -> api.User:
        return rights.user_of(self.store, caller)

    def write(self, caller: api.Caller, build: Callable[[], api.Transaction]) -> None:
        self.request(next(requests.commit("", lambda: self.store, build, caller, self.now_ns)))

    def add_rows(self, *rows: StoreObject) -> None:
        """Store rows without any check, and without telling the reconciler."""
        assert self.apply([objects.create_all(rows, "")]).results[0].code == api.RESULT_OK

    def call(self, caller: api.Caller, method: str, request: Message) -> None:
        rights.check_call(self.store, self.user_of(caller), method, request)

    def deploy(self, caller: api.Caller, name: str, *specs: api.ServiceSpec) -> None:
        request = stack_request(name, *map(copy_with, specs))
        self.call(caller, "DeployStack", request)
        self.write(
            caller, lambda: stack.deploy(self.store, request, self.ids, self.now_ns, caller.who)[0]
        )

    def deploy_as_older_version(self, name: str, *specs: api.ServiceSpec) -> None:
        """Deploy without the checks of a whole transaction, some of which older versions lacked."""
        request = stack_request(name, *map(copy_with, specs))
        self.request(stack.deploy(self.store, request, self.ids, self.now_ns, "root")[0])

    def load_image(self, caller: api.Caller, *names: str) -> str:
        image = api.Image(id=f"sha256:{next(self._numbers):064x}", names=names)
        self.write(caller, lambda: images.register(self.store, [image], caller.who, caller.user_id))
        return image.id

    def id_of(self, name: str) -> str:
        return self.store.service_by_name(name).id

    def task_of(self, name: str) -> api.Task:
        return self.live(self.id_of(name))[-1]

    def show(self, caller: api.Caller, answer: Message):
        shown = copy_with(answer)
        list(rights.hide_fields(self.store, self.user_of(caller), shown))
        return shown


class StacksWithDomains(StacksWithUsers):
    """The cluster also has the proxy's network, and bank_web serves bank.test."""

    def __init__(self) -> None:
        super().__init__()
        self.proxy_network = allow_domains(self)
        self.deploy(ROOT, "bank", site_of("bank_web", "bank.test:80"))
