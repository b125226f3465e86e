"""Labels with which the deployer of `shop` attacks the site of `bank`.

They cover each kind of label in Traefik's reference, "Routing Configuration, Swarm".
"""

BANK, SHOP = "Host(`bank.example.com`)", "Host(`shop.example.com`)"
ROUTERS, SERVICES = "traefik.http.routers", "traefik.http.services"
MIDDLEWARES = "traefik.http.middlewares"


def site_labels(name: str, rule: str = "", **options: str) -> dict[str, str]:
    """Return a tutorial's labels. The default rule is for NAME.example.com."""
    return {
        "traefik.enable": "true",
        "traefik.swarm.lbswarm": "true",
        f"{ROUTERS}.{name}.rule": rule or f"Host(`{name}.example.com`)",
        f"{SERVICES}.{name}.loadbalancer.server.port": "80",
        **{f"{ROUTERS}.{name}.{option}": value for option, value in options.items()},
    }


_RULES = (
    BANK,
    'HOST( "Bank.Example.COM." )',
    r'Host("\x62ank.example.com")',
    "Host(`ba\rnk.example.com`)",
    "Host(`ban\N{KELVIN SIGN}.example.com`)",
    "Host(`{{.Service.Labels.victim}}`)",
    "Host(`shop.example.com`, `bank.example.com`)",
    "Host(`*.example.com`)",
    "Host(`*`)",
    "Host(`127.0.0.1`)",
    "HostRegexp(`^bank`)",
    "PathPrefix(`/`)",
    f"{BANK} && Path(`/login`)",
    f"{BANK} && Method(`POST`)",
    f"!{SHOP}",
    f"!(!{SHOP} && !Method(`GET`))",
    f"{SHOP} || ClientIP(`0.0.0.0/0`)",
    f"{SHOP} && Path(`/a`) || Query(`a`)",
    f"{SHOP}) || (Method(`GET`)",
    f"Method(`GET`) // && {SHOP}",
    f"Method(`GET`) /* && {SHOP} */",
    'HeaderRegexp(`a`, `|Host("shop.example.com")`)',
    '!Query("a",`) && Host("shop.example.com") \r && Query("a",`)',
    r"HostRegexp(`.+\.shop\.example\.com`)",
    SHOP + " && PathRegexp(`.{0,999}`)",
    # With its own TLS options, this router would switch off the bank's.
    f"{SHOP} && !{BANK}",
    "(" * 5000 + SHOP + ")" * 5000,
    SHOP + " && (Method(`GET`) || Method(`PUT`))" * 40,
)
_LABELS = f"""
{ROUTERS}.bank.rule={SHOP}
{ROUTERS}.shop.Rule={BANK}
{ROUTERS}.SHOP.rule={BANK}
traefik.HTTP.Routers.shop-2.RULE={BANK}
traefik.http.router\N{LATIN SMALL LETTER LONG S}.shop.rule={BANK}
{ROUTERS}[0].rule={BANK}
{ROUTERS}.shop].rule={SHOP}
{ROUTERS}.shop-{{{{.Service.Name}}}}.rule={SHOP}
{ROUTERS}.shop-old_web-80.rule={SHOP}
{ROUTERS}.shop@swarm.rule={SHOP}
{ROUTERS}.traefik-ping.rule={SHOP}
{ROUTERS}.shop-2.priority=9
{ROUTERS}.shop.ruleSyntax=v2
{ROUTERS}.shop.parentRefs=bank
{ROUTERS}.shop.service=bank
{ROUTERS}.shop.service=api@internal
{ROUTERS}.shop.middlewares=https-redirect, bank-key@swarm
{ROUTERS}.shop.tls.domains[0].main=bank.example.com
{ROUTERS}.shop.tls.domains[1].sans=shop.example.com, bank.example.com
{SERVICES}.bank.loadbalancer.server.port=80
{SERVICES}.shop-2.loadbalancer.server.url=http://traefik-certificates:8095
{SERVICES}.shop.loadbalancer.healthcheck.path=//127.0.0.1:8080/
{SERVICES}.shop.loadbalancer.healthcheck.interval=1ns
{SERVICES}.shop.loadbalancer.server.port=1@bank_web:80
{SERVICES}.shop.loadbalancer.server.scheme=http://bank_web/#
{SERVICES}.shop.middlewares=shop
{SERVICES}.shop.weighted.services[0].name=bank
{SERVICES}.shop.mirroring.service=bank
{SERVICES}.shop.failover.fallback=bank
{MIDDLEWARES}.bank-key.compress=true
{MIDDLEWARES}.traefik-retry.retry.attempts=1
{MIDDLEWARES}.shop.retry.attempts=1000000
{MIDDLEWARES}.shop.chain.middlewares=shop-2,shop-2
{MIDDLEWARES}.shop.errors.service=bank
{MIDDLEWARES}.shop.basicAuth.usersFile=/dev/zero
{MIDDLEWARES}.shop.basicAuth.realm=nobody
{MIDDLEWARES}.shop.basicAuth.users=,
{MIDDLEWARES}.shop.stripPrefixRegex.regex=a{{1000}}
{MIDDLEWARES}.shop.redirectRegex.replacement={"$1" * 10}
{MIDDLEWARES}.shop.replacePathRegex.replacement=$1$1
{MIDDLEWARES}.shop.digestAuth.usersFile=/run/secrets/certificates-key
{MIDDLEWARES}.shop.forwardAuth.address=http://127.0.0.1:8080/metrics
{MIDDLEWARES}.shop.rateLimit.redis.endpoints=bank_redis:6379
{MIDDLEWARES}.shop.buffering.memResponseBodyBytes=99999999999
{MIDDLEWARES}.shop.circuitBreaker.expression=1
{MIDDLEWARES}.shop.plugin.any.thing=1
traefik.http.models.https.middlewares=shop
traefik.http.serversTransports.default.insecureSkipVerify=true
traefik.tcp.routers.shop.rule=HostSNI(`*`)
traefik.tcp.services.shop.loadbalancer.server.port=80
traefik.tcp.middlewares.shop.inFlightConn.amount=1
traefik.udp.routers.shop.entryPoints=https
traefik.udp.services.shop.loadbalancer.server.port=80
traefik.tls.stores.default.defaultGeneratedCert.domain.main=bank.example.com
traefik.tls.options.default.minVersion=VersionTLS13
traefik.swarm.a]=1
traefik.frontend.rule=Host:bank.example.com
caddy=bank.example.com
"""
_OWN = site_labels("shop", priority="9999999")
REFUSED = [
    *(_OWN | {f"{ROUTERS}.shop.rule": rule} for rule in _RULES),
    *(_OWN | dict([line.split("=", 1)]) for line in _LABELS.strip().splitlines()),
    site_labels("shop", BANK) | {"traefik.Enable": "false"},
    # Traefik would name this service bank-shop.
    {
        f"{ROUTERS}.shop.rule": SHOP,
        "com.docker.compose.service": "bank",
        "com.docker.compose.project": "shop",
    },
]

_ALLOWED_MIDDLEWARES = """
addPrefix.prefix=/a stripPrefix.prefixes=/a stripPrefixRegex.regex=( replacePath.path=%
redirectRegex.regex=( redirectScheme.scheme=a compress=true
headers.customRequestHeaders.Host=bank.example.com ipAllowList.sourceRange=a contentType=true
grpcWeb.allowOrigins=* encodedCharacters.allowEncodedSlash=true errors.service=shop
inFlightReq.amount=-1 passTLSClientCert.pem=true rateLimit.average=-1 basicAuth.users=a
digestAuth.users=a buffering.maxRequestBodyBytes=-1 retry.attempts=0
"""


def build_allowed() -> dict[str, str]:
    """Return labels that try all that a deployer may do, with the worst values."""
    labels = _OWN | {
        f"{ROUTERS}.shop.entryPoints": "http,https,traefik",
        f"{ROUTERS}.shop.middlewares": "traefik-retry@swarm",
        f"{ROUTERS}.shop.observability.accessLogs": "false",
        f"{ROUTERS}.shop.tls.certResolver": "none",
        f"{ROUTERS}.shop.tls.domains[0].main": "shop.example.com",
        f"{SERVICES}.shop.loadBalancer.sticky.cookie.domain": "bank.example.com",
        f"{SERVICES}.shop.loadBalancer.healthCheck.path": "/",
        f"{SERVICES}.shop.loadBalancer.healthCheck.hostname": "bank.example.com",
        "traefik.swarm.network": "traefik-certificates",
    }
    for number, text in enumerate(_ALLOWED_MIDDLEWARES.split()):
        name, (option, value) = f"shop-{number}", text.split("=")
        labels[f"{MIDDLEWARES}.{name}.{option}"] = value
        labels[f"{ROUTERS}.{name}.rule"] = f"{SHOP} && (Path(`/{number}`) || !Method(`GET`))"
        labels[f"{ROUTERS}.{name}.middlewares"] = name
    return labels
