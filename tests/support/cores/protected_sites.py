"""A small cluster with domains, and the specs of sites with paths, ports and routers."""

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import stack, stack_rollback
from swarm.manager.core.store.domains import find_protections
from swarm.model.networks.domains import format_domain
from tests.support.cores.routed_cluster import create_network
from tests.support.cores.stacks_with_users import (
    PASSWORD_HASH,
    StacksWithDomains,
    site_of,
    stack_request,
)
from tests.support.users import ROOT

LOGIN = {"passwords": {"ann": PASSWORD_HASH}}


def with_port(spec: api.ServiceSpec, target: int = 80, **fields) -> api.ServiceSpec:
    spec.endpoint.ports.add(target_port=target, **{"published_port": 8080} | fields)
    return spec


def routed(
    name: str, entries: str, rule: str, *, kind: str = "http", port: int = 80, **options: str
) -> api.ServiceSpec:
    """Return a site with the hand-written router `own`, which may use the middleware `auth`."""
    labels = {f"traefik.{kind}.routers.own.{key}": one for key, one in options.items()}
    labels[f"traefik.{kind}.routers.own.rule"] = rule
    labels[f"traefik.{kind}.services.own.loadbalancer.server.port"] = str(port)
    if options.get("middlewares") == "auth":
        labels["traefik.http.middlewares.auth.basicauth.users"] = f"ann:{PASSWORD_HASH}"
    spec = site_of(name, entries, labels | {"traefik.enable": "true"})
    spec.task.networks.add(network_id="traefik-public")
    return spec


def with_login(spec: api.ServiceSpec) -> api.ServiceSpec:
    spec.domains[0].MergeFrom(api.Domain(**LOGIN))
    return spec


class ProtectedSites(StacksWithDomains):
    def __init__(self) -> None:
        super().__init__()
        create_network(self, "traefik-public")

    def release(self, *specs: api.ServiceSpec) -> int:
        """Deploy the stack `shop` with only these services, and return the release's number."""
        (request := stack_request("shop", *specs)).prune = True
        self.write(ROOT, lambda: stack.deploy(self.store, request, self.ids, self.now_ns, "")[0])
        self.pass_time(30)
        return self.store.releases_of("shop")[-1].number

    def roll_back_stack(self, to: int) -> str:
        request = api.RollbackStackRequest(name="shop", to=to)
        made, answer = stack_rollback.rollback(self.store, request, self.ids, self.now_ns, "")
        self.write(ROOT, lambda: made)
        return " ".join(answer.notes)

    def roll_back_web(self) -> str:
        made = service.rollback(self.store, self.id_of("shop_web"), 0, self.now_ns, "")
        self.write(ROOT, lambda: made)
        return made.changes[1].create.service_revision.rollback_note

    def remove(self, name: str) -> None:
        self.write(ROOT, lambda: objects.remove(self.store, api.Service, self.id_of(name), ""))

    def spec_of(self, name: str = "shop_web") -> api.ServiceSpec:
        return self.store.current_spec(self.id_of(name))

    def list_domains(self, name: str = "shop_web") -> str:
        return " ".join(map(format_domain, self.spec_of(name).domains))

    def asks_for_password(self, name: str = "a.test") -> bool:
        return bool(find_protections(self.store, name).passwords)
