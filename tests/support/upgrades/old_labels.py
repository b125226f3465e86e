"""The labels that 0.4.0 has stored for a site."""

from swarm import api
from tests.support.cores.stacks_with_users import PASSWORD_HASH, site_of

ROUTERS = "traefik.http.routers"
PORT = "traefik.http.services.shop_web-80.loadbalancer.server.port"
# 0.4.0 has written these labels for `x-domains: [a.test:80, www.a.test:80]`.
GENERATED = {
    "traefik.enable": "true",
    "traefik.swarm.lbswarm": "true",
    f"{ROUTERS}.shop_web-80.rule": "Host(`a.test`) || Host(`www.a.test`)",
    f"{ROUTERS}.shop_web-80.tls": "true",
    f"{ROUTERS}.shop_web-80.service": "shop_web-80",
    PORT: "80",
}
BY_HAND = {
    key.replace("shop_web-80", "by_hand"): value.replace("shop_web-80", "by_hand")
    for key, value in GENERATED.items()
}
REDIRECT = {
    f"{ROUTERS}.shop_web-redirect-1.rule": "Host(`b.test`)",
    f"{ROUTERS}.shop_web-redirect-1.tls": "true",
    f"{ROUTERS}.shop_web-redirect-1.service": "noop@internal",
    f"{ROUTERS}.shop_web-redirect-1.middlewares": "shop_web-redirect-1",
    "traefik.http.middlewares.shop_web-redirect-1.redirectregex.regex": "^https?://[^/]+",
    "traefik.http.middlewares.shop_web-redirect-1.redirectregex.replacement": "https://a.test",
    "traefik.http.middlewares.shop_web-redirect-1.redirectregex.permanent": "true",
}
AUTH = {"traefik.http.middlewares.auth.basicauth.users": f"ann:{PASSWORD_HASH}"}
WHOLE_SITE = AUTH | {f"{ROUTERS}.shop_web-80.middlewares": "auth"}
ONE_PATH = AUTH | {
    f"{ROUTERS}.admin.rule": "Host(`a.test`) && PathPrefix(`/a`)",
    f"{ROUTERS}.admin.middlewares": "auth",
}
OLD_ADDON = {"traefik.http.middlewares.traefik-retry-get.retry.status": "502"}


def old_site(labels: dict[str, str], of_container: dict[str, str] | None = None) -> api.ServiceSpec:
    spec = site_of("shop_web", "", labels)
    spec.task.container.labels.update(of_container or {})
    spec.task.networks.add(network_id="traefik-public")
    return spec
