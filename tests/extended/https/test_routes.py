"""The real Traefik keeps passwords, redirects, long requests and the visitors' addresses."""

from __future__ import annotations

import json
import re
import socket
import sys
import sysconfig
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from tests.support.docker.cli import DockerCli
from tests.support.https import grpc_app, slow_app
from tests.support.https.own_certificates import ROOT, issue
from tests.support.https.site import DOMAIN, HttpsSite, start_site
from tests.support.https.visitor import Visitor
from tests.support.networks.lab import IMAGE, STATE, Task, deploy
from tests.support.networks.traffic import send_traffic, wait_for_more
from tests.support.waiting import WAIT_S, until

pytestmark = [pytest.mark.timeout(400), pytest.mark.xdist_group("routes")]

CDN, CDN_6, VISITOR_6, NODE_6 = "10.77.0.100", "2001:db8:c::1", "2001:db8::99", "2001:db8::1"
OFFICE = "10.77.0.101"
TRUSTED = f"TRUSTED_PROXIES={CDN},2001:db8:c::/48"
FORGED = "-H 'X-Forwarded-For: 203.0.113.9'"
ENCRYPTED = "-H 'X-Forwarded-Proto: https'"
LONG_S = 70  # Traefik's own readTimeout is 60 s.
HASH = "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="  # The password is "secret".
BY_HAND = "hand.example.com"
ADMIN_ROUTER = [
    "traefik.enable=true",
    "traefik.swarm.lbswarm=true",
    f"traefik.http.routers.shop-admin.rule=Host(`{BY_HAND}`) && PathPrefix(`/admin`)",
    "traefik.http.routers.shop-admin.middlewares=shop-login",
    f"traefik.http.middlewares.shop-login.basicauth.users=anna:{HASH}",
    "traefik.http.services.shop-admin.loadbalancer.server.port=3000",
]
MIDDLEWARE = [
    "traefik.enable=true",
    "traefik.http.middlewares.mark.headers.customResponseHeaders.Mark=marked",
    "traefik.http.services.mark.loadbalancer.server.port=3000",
]
PUBLIC = {"networks": {"traefik-public": {"external": True}}}


def describe_service(name: str, *domains: object, **keys: Any) -> dict[str, Any]:
    """Return a service on the worker, which answers with its name and the visitor's address."""
    return {
        "image": IMAGE,
        "entrypoint": ["/usr/bin/python3", "-c", Path(slow_app.__file__).read_text(), name],
        "volumes": ["/usr:/usr:ro"],
        "stop_signal": "SIGKILL",
        "x-domains": domains,
        **keys,
        "deploy": {"placement": {"constraints": ["node.role==worker"]}, **keys.get("deploy", {})},
    }


def visit(site: HttpsSite, url: str, flags: str = "", node: str = "") -> str:
    """Return a page, followed by its status and by the target of its redirect."""
    route = f"--connect-to ::{node or site.lab.nodes[-1].address}: --proto-default https"
    written = "-w ' %{http_code} %{redirect_url}'"
    return site.lab.outside.shell(f"curl -gsk {route} {written} {flags} '{url}'; :").strip()


def wait_for_page(site: HttpsSite, url: str, service: str) -> None:
    until(lambda: visit(site, url).startswith(f"{service} "), WAIT_S, f"{service} serves {url}")


@pytest.fixture(scope="module")
def site() -> Iterator[HttpsSite]:
    """Yield a manager and a worker. Visitors come through the worker, which has no Traefik."""
    with start_site(managers=1, workers=1) as site:
        lab = site.lab
        site.authority.start()
        site.deploy_traefik(TRUSTED)
        staff = {"name": "staff.example.com:3000", "passwords": {"anna": "secret", "ben": HASH}}
        office = {"name": "office.example.com:3000", "allow": [OFFICE, VISITOR_6, "203.0.113.0/24"]}
        marked = {"name": "marked.example.com:3000", "middlewares": ["mark"], "open": True}
        names = (f"{DOMAIN}:3000", f"old.example.com={DOMAIN}")
        services = {
            "web": describe_service("web", *names),
            "admin": describe_service(
                "admin", networks=["traefik-public"], deploy={"labels": ADMIN_ROUTER}
            ),
            "staff": describe_service(
                "staff", staff, office, marked, deploy={"labels": MIDDLEWARE}
            ),
            "tenants": describe_service("tenants", "*.example.com:3000"),
        }
        file = site.write_compose_file("shop", services=services, **PUBLIC)
        lab.swarmctl(f"stack deploy -d -c {file} shop")
        lab.nodes[-1].shell(f"ip address add {NODE_6}/32 dev eth0 nodad")
        for address in (f"{CDN}/24", f"{OFFICE}/24", f"{CDN_6}/32 nodad", f"{VISITOR_6}/32 nodad"):
            lab.outside.shell(f"ip address add dev eth0 {address}")
        for name, service in (("shop", "web"), ("a", "tenants"), ("marked", "staff")):
            wait_for_page(site, f"{name}.example.com", service)
        until(lambda: visit(site, f"{BY_HAND}/admin").endswith("401"), WAIT_S, "labels are read")
        yield site


@pytest.mark.parametrize("method", ["GET", "PUT -d a"])
@pytest.mark.parametrize(("scheme", "route"), [("https", ""), ("http", f"--interface {CDN}")])
def test_password_covers_every_path(site: HttpsSite, method: str, scheme: str, route: str) -> None:
    url, flags = f"{scheme}://staff.example.com", f"--path-as-is {route} {ENCRYPTED} -X {method}"
    paths = "/ /admin/ //admin/ /x/../admin/ /%61dmin/ /x/%2e%2e/admin/ /%2Fadmin/ /x/..%2Fadmin/"
    for path in (*paths.split(), "/.well-known/acme-challenge/../../admin/"):
        assert visit(site, url + path, flags).endswith("401"), path
    for host in ("STAFF.example.com", "staff.example.com.", "staff.example.com:443"):
        assert visit(site, url, f"{flags} -H 'Host: {host}'").endswith("401"), host
    assert "staff" not in visit(site, f"{url}/.well-known/acme-challenge/..%2F..%2Fadmin/", flags)
    assert visit(site, url, f"{flags} -u anna:wrong").endswith("401")
    for user in ("anna", "ben"):
        assert re.fullmatch("staff .* 200", visit(site, url, f"{flags} -u {user}:secret"))


def test_only_a_trusted_balancer_skips_the_redirect(site: HttpsSite) -> None:
    url, redirect = "http://marked.example.com/a", "301 https://marked.example.com/a"
    assert visit(site, url, f"--interface {CDN} {ENCRYPTED}") == f"staff {CDN} 200"
    assert visit(site, url, f"--interface {CDN}").endswith(redirect)
    assert visit(site, url, ENCRYPTED).endswith(redirect)


def test_password_hash_stays_on_the_managers(site: HttpsSite) -> None:
    manager, worker = site.lab.nodes
    texts = [site.lab.swarmctl("service inspect shop_staff")]
    for name in ("docker-read.sock", "docker.sock"):
        for path in ("/services", "/services/shop_staff", "/tasks", "/domains"):
            with DockerCli(manager.path(f"/run/swarm/{name}")).get(path) as response:
                texts.append(response.read().decode())
    assert "staff.example.com" in texts[0]
    assert not [text for text in texts if "$2b$" in text]
    search = f"grep -rlaF -D skip -e '{{}}' {STATE} || true"
    assert worker.shell(search.format("staff.example.com"))
    assert not worker.shell(search.format("$2b$05$"))


@pytest.mark.parametrize(
    ("source", "forwarded_for", "status"),
    [
        (OFFICE, "", 200),
        (OFFICE, "192.0.2.1", 200),
        (VISITOR_6, "", 200),
        ("", "", 403),
        ("", "203.0.113.9", 403),
        ("", f"203.0.113.9, {CDN}", 403),
        (CDN, "203.0.113.9", 200),
        (CDN, "192.0.2.1, 203.0.113.9", 200),
        (CDN_6, "203.0.113.9", 200),
        (CDN, "", 403),
        (CDN, "192.0.2.1", 403),
        # The CDN appends the stranger's address to the stranger's own header.
        (CDN, "203.0.113.9, 192.0.2.1", 403),
    ],
)
def test_allow_checks_the_real_visitor(
    site: HttpsSite, source: str, forwarded_for: str, status: int
) -> None:
    flags = f"--interface {source or site.lab.outside.address} -H 'X-Real-Ip: {OFFICE}'"
    flags += f" -H 'X-Forwarded-For: {forwarded_for}'"
    node = f"[{NODE_6}]" if ":" in source else ""
    for method in ("GET", "PUT -d a"):
        assert visit(site, "office.example.com", f"{flags} -X {method}", node)[-3:] == str(status)


def test_named_middleware_opens_no_other_route(site: HttpsSite) -> None:
    assert "mark: marked" in visit(site, "marked.example.com", "-i")
    # By default, Traefik serves a service that has labels but no router under the service's name.
    assert visit(site, "shop-staff").endswith("404")


def test_missing_middleware_closes_its_domain(site: HttpsSite) -> None:
    broken = {"name": "broken.example.com:3000", "middlewares": ["typo"]}
    control = {"name": "control.example.com:3000", "open": True}
    services = {"web": describe_service("broken", broken, control)}
    site.lab.swarmctl(f"stack deploy -d -c {site.write_compose_file('a', services=services)} a")
    wait_for_page(site, "control.example.com", "broken")
    for host in ("broken.example.com", "BROKEN.example.com."):
        assert visit(site, "broken.example.com", f"-H 'Host: {host}'").endswith("404")


def test_hand_written_router_shares_its_host_with_no_domain(site: HttpsSite) -> None:
    add = f"service update -d --domain-add {BY_HAND}:3000 shop_web 2>&1; [ $? = 1 ]"
    assert "If its middleware were missing" in site.lab.swarmctl(add)
    for method in ("GET", "PUT -d a"):
        assert visit(site, f"{BY_HAND}/admin", f"-X {method}").endswith("401")
        assert visit(site, f"{BY_HAND}/admin", f"-X {method} -u anna:secret").endswith("200")
        # The router has only port 443, so the wildcard must have no route on port 80.
        behind_balancer = f"-X {method} --interface {CDN} {ENCRYPTED}"
        assert visit(site, f"http://{BY_HAND}/admin", behind_balancer).endswith("404")


def test_wildcard_gets_no_request_of_a_missing_router(site: HttpsSite) -> None:
    labels = [
        "traefik.enable=true",
        "traefik.http.routers.gone.rule=Host(`gone.example.com`) && PathPrefix(`/admin`)",
        "traefik.http.routers.gone.middlewares=missing@swarm",
        "traefik.http.services.gone.loadbalancer.server.port=3000",
    ]
    web = describe_service("gone", networks=["traefik-public"], deploy={"labels": labels})
    file = site.write_compose_file("gone", services={"web": web}, **PUBLIC)
    site.lab.swarmctl(f"stack deploy -d -c {file} gone")
    until(lambda: visit(site, "gone.example.com/admin").endswith("404"), WAIT_S, "it is closed")
    assert visit(site, "gone.example.com/admin", "-X PUT -d a").endswith("404")
    assert visit(site, "gone.example.com").startswith("tenants ")
    site.lab.swarmctl("stack rm gone")


def test_password_in_labels_without_a_router_is_refused(site: HttpsSite) -> None:
    labels = [ADMIN_ROUTER[4], "traefik.http.routers.cms_web-3000.middlewares=shop-login"]
    web = describe_service("cms", "cms.example.com:3000", labels=labels)
    file = site.write_compose_file("cms", services={"web": web})
    assert "no effect" in site.lab.swarmctl(f"stack deploy -c {file} cms 2>&1; [ $? = 1 ]")


def test_traefik_reaches_only_the_port_of_the_domain(site: HttpsSite) -> None:
    """The gate has the same check for all kinds of networks, without Traefik."""
    lab, names = site.lab, ("traefik_traefik", "shop_tenants")
    [traefik], [task] = (lab.wait_for_tasks(name, 1) for name in names)
    lab.create_service("neighbour", "--network traefik-public")
    [neighbour] = lab.wait_for_tasks("neighbour", 1)
    virtual = lab.find_virtual_address("shop_tenants", "swarm-proxy")

    def connects(caller: Task, address: str, port: int) -> bool:
        with suppress(OSError), caller.connect(address, port, timeout_s=1):
            return True
        return False

    with task.entered():
        other_port = socket.create_server(("", 9000))
    with other_port:
        ways = product(
            (traefik, neighbour), (virtual, *task.address_by_network.values()), (3000, 9000)
        )
        assert [way for way in ways if connects(*way)] == [(traefik, virtual, 3000)]


def test_challenge_is_answered_on_both_ports(site: HttpsSite) -> None:
    """A CDN may redirect the authority to HTTPS. Neither a password nor `allow` stops it."""
    for scheme, name in product(("http", "https"), ("shop", "staff", "office", "old", "new")):
        page = visit(site, f"{scheme}://{name}.example.com/.well-known/acme-challenge/abc")
        assert re.fullmatch(r"abc\.[\w-]{43} 200", page)


def test_deployer_cannot_disturb_other_sites(site: HttpsSite) -> None:
    lab = site.lab
    output = lab.swarmctl("user create eve --role deployer --stack blog --domain blog.test")
    [token] = set(re.findall(r"SWMUSR-\S+", output))

    def deploy_blog(code: int, *domains: str, **keys: Any) -> str:
        web = {"image": "swarm/demo", "x-domains": domains, **keys}
        file = site.write_compose_file("blog", services={"web": web})
        client = f"SWARM_TOKEN={token} {sys.executable} -m swarm.cli"
        return lab.outside.run(f"{client} stack deploy -d -c {file} blog 2>&1; [ $? = {code} ]")

    assert DOMAIN in deploy_blog(1, f"{DOMAIN}:8000")
    assert "label" in deploy_blog(1, deploy={"labels": ADMIN_ROUTER[:3]})
    deploy_blog(0, "blog.test:8000")
    until(lambda: visit(site, "blog.test").endswith("200"), WAIT_S, "her own domain answers")
    # The tasks of this service are too large for one answer of Docker's API.
    nowhere = {"replicas": 500, "placement": {"constraints": ["node.hostname==nowhere"]}}
    deploy_blog(0, deploy=nowhere, environment={f"V{n}": "x" * 60_000 for n in range(10)})
    lab.swarmctl(f"service update -d --label-add {MIDDLEWARE[1]}-again shop_staff")
    until(lambda: "-again" in visit(site, "marked.example.com", "-i"), WAIT_S, "labels are read")
    assert visit(site, f"{BY_HAND}/admin").endswith("401")
    lab.client.services.remove("blog_web")


def test_old_port_serves_until_the_new_one_listens(site: HttpsSite) -> None:
    """Requests fail between the new task's start and Traefik's next poll, which takes a second."""

    def deploy_on(port: int) -> None:
        web = describe_service(str(port), f"moving.example.com:{port}", environment={"PORT": port})
        web["entrypoint"][:0] = ["sh", "-c", 'busybox sleep 6; exec "$$@"', "sh"]
        deploy(site.lab, "moving", json.dumps({"services": {"web": web}}))

    site.point_domain("moving.example.com")
    deploy_on(3000)
    targets = site.list_targets(Visitor(site.lab.outside.process, "moving.example.com"))
    with send_traffic(targets, 20, WAIT_S) as outcomes:
        wait_for_more(outcomes, 20)
        deploy_on(4000)
        wait_for_more(outcomes, 20)
    assert {one.task_id for one in outcomes if not one.error} == {"3000", "4000"}
    switched_at = min(one.started_at for one in outcomes if one.task_id == "4000")
    assert all(abs(one.started_at - switched_at) < 4 for one in outcomes if one.error)


def test_grpc_and_https_services_pass_the_site_check(site: HttpsSite) -> None:
    packages, issued = sysconfig.get_path("purelib"), issue("own", ROOT, "own.test")
    grpc = describe_service(
        "",
        {"name": "grpc.example.com:3000", "protocol": "grpc"},
        entrypoint=[sys.executable, "-c", Path(grpc_app.__file__).read_text()],
        volumes=[f"{one}:{one}:ro" for one in {"/usr", sys.prefix, sys.base_prefix}],
        environment={"PYTHONPATH": packages},
    )
    secure = describe_service(
        "secure",
        {"name": "secure.example.com:3000", "protocol": "https"},
        environment={"CERTIFICATE": "/pem"},
        configs=["pem"],
    )
    for name in ("grpc", "secure"):
        site.point_domain(f"{name}.example.com")
    configs = {"pem": {"content": issued.pem + issued.key_pem()}}
    project = {"services": {"grpc": grpc, "secure": secure}, "configs": configs}
    deploy(site.lab, "api", json.dumps(project))
    assert site.lab.swarmctl("explain stack api").count(".example.com answers 200") == 2
    assert visit(site, "secure.example.com") == f"secure {site.lab.outside.address} 200"
    call = f"""import grpc
trust = grpc.ssl_channel_credentials(open("{site.authority.root}", "rb").read())
name = [("grpc.ssl_target_name_override", "grpc.example.com"), ("grpc.enable_http_proxy", 0)]
channel = grpc.secure_channel("{site.lab.nodes[-1].address}:443", trust, name)
print(channel.unary_unary("/test/Echo")(b"hello", timeout=60, wait_for_ready=True))"""
    assert site.lab.outside.run(f"{sys.executable} -c '{call}'") == "b'hello'\n"
    site.lab.swarmctl("stack rm api")


def test_redirect_is_permanent_and_keeps_path_and_query(site: HttpsSite) -> None:
    url = "old.example.com/a%20b/c?d=$1&e"
    assert visit(site, url).endswith(f"301 https://{DOMAIN}/a%20b/c?d=$1&e")
    assert visit(site, url, "-d a").endswith(f"308 https://{DOMAIN}/a%20b/c?d=$1&e")


def test_wildcard_gets_only_the_names_that_are_left(site: HttpsSite) -> None:
    assert visit(site, "a.example.com").startswith("tenants ")
    assert visit(site, DOMAIN).startswith("web ")
    assert visit(site, "a.b.example.com").endswith("404")


def test_only_a_trusted_cdn_can_name_a_visitor(site: HttpsSite) -> None:
    def see(source: str, flags: str = FORGED) -> str:
        node = f"[{NODE_6}]" if ":" in source else ""
        return visit(site, DOMAIN, f"--interface {source} {flags}", node)

    assert see(site.lab.outside.address) == f"web {site.lab.outside.address} 200"
    assert see(VISITOR_6) == f"web {VISITOR_6} 200"
    assert see(CDN) == f"web 203.0.113.9, {CDN} 200"
    assert see(CDN_6) == f"web 203.0.113.9, {CDN_6} 200"
    assert see(VISITOR_6, "--haproxy-protocol") == "000"


def test_neighbour_with_a_routers_address_names_no_visitor(site: HttpsSite) -> None:
    outside, node, address = site.lab.outside, site.lab.nodes[-1], "198.19.0.77"
    outside.shell(f"ip address add {address}/32 dev eth0")
    node.shell(f"ip route add {address} dev eth0")
    page = visit(site, DOMAIN, f"--interface {address} --haproxy-protocol")
    assert page.startswith("web 198.18.")


@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
def test_get_with_a_body_arrives(site: HttpsSite, version: str) -> None:
    site.lab.outside.path("/run/query").write_bytes(bytes(100_000))
    assert visit(site, DOMAIN, f"{version} -X GET --data-binary @/run/query") == "web 100000 200"


def encode_frame(kind: int, flags: int, stream: int, data: bytes = b"") -> bytes:
    """Return a frame of HTTP/2 (RFC 9113, section 4.1)."""
    return len(data).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + data


@pytest.mark.parametrize("length", [{"content-length": "9999"}, {}])
def test_announced_bodies_take_little_memory(site: HttpsSite, length: dict[str, str]) -> None:
    """Traefik allocates its buffer for retries for each request that announces a body."""
    [traefik] = site.lab.wait_for_tasks("traefik_traefik", 1)
    fields = {":method": "GET", ":scheme": "https", ":path": "/", ":authority": DOMAIN} | length
    head = "".join(f"\0{chr(len(key))}{key}{chr(len(text))}{text}" for key, text in fields.items())
    data = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + encode_frame(4, 0, 0) + encode_frame(4, 1, 0)
    data += b"".join(encode_frame(1, 4, stream, head.encode()) for stream in range(1, 500, 2))
    visitor = Visitor(site.lab.outside.process, DOMAIN)
    visitor.tls.set_alpn_protocols(["h2"])

    def read_peak_mb() -> int:
        return int(re.findall(r"VmHWM:\s*(\d+)", (traefik.process / "status").read_text())[0]) >> 10

    before = read_peak_mb()
    for _ in range(4):
        with ExitStack() as stack:
            for _ in range(2):
                connection = stack.enter_context(visitor.connect_tls(site.lab.nodes[-1].address))
                # Traefik answers the ping after it has read all requests.
                connection.sendall(data + encode_frame(6, 0, 0, b"finished"))
                received = b""
                while b"finished" not in received:
                    received += connection.recv(4096) or pytest.fail("Traefik has hung up")
            wait_for_page(site, "a.example.com", "tenants")
    print(f"Traefik grew from {before} to {read_peak_mb()} MB.")
    assert read_peak_mb() - before < 150


def test_long_requests_outlast_a_minute(site: HttpsSite) -> None:
    visitor, node = Visitor(site.lab.outside.process, DOMAIN), site.lab.nodes[-1].address
    site.lab.outside.path("/run/video").write_bytes(bytes(LONG_S * 100_000))
    upload, head = "--limit-rate 100000 -T /run/video", f"HTTP/1.1\r\nHost: {DOMAIN}\r\n"

    def use_idle_websocket() -> bytes:
        with visitor.connect_tls(node) as connection:
            upgrade = f"GET / {head}Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
            connection.sendall(upgrade.encode())
            assert b" 101 " in connection.recv(4096)
            time.sleep(LONG_S)
            connection.sendall(b"hello\n")
            return connection.recv(4096)

    with ThreadPoolExecutor(20) as pool:
        websocket = pool.submit(use_idle_websocket)
        uploads = [
            pool.submit(visit, site, f"{DOMAIN}/a", f"{upload} {version}", address)
            for version, address in (("--http1.1", ""), ("--http2", ""), ("", f"[{NODE_6}]"))
        ]
        streams = [
            pool.submit(visit, site, f"{DOMAIN}/?{LONG_S}", f"{version} {body}")
            for version in ("--http1.1", "--http2")
            for body in ("", "-X PUT -d a")
        ]
        assert [one.result() for one in uploads] == 3 * ["web 7000000 200"]
        assert [one.result()[-3:] for one in streams] == 4 * ["200"]
        assert all(one.result().split()[0] == "web" for one in streams)
        assert websocket.result() == b"hello\n"


@pytest.fixture(scope="module")
def tunnel(site: HttpsSite) -> Task:
    """Return a task on traefik-public. Traefik trusts that network, and has a short timeout."""
    site.lab.create_service("tunnel", "--network traefik-public --constraint node.role==worker")
    subnet = site.lab.client.networks.get("traefik-public").subnet
    site.deploy_traefik(f"{TRUSTED},{subnet} READ_TIMEOUT=5s")
    return site.lab.wait_for_tasks("tunnel", 1)[0]


def test_tunnel_serves_the_site_and_names_its_visitor(site: HttpsSite, tunnel: Task) -> None:
    """The requests have the target and the headers of cloudflared."""
    [address] = tunnel.resolve("traefik_traefik")

    def forward(url: str, visitor: str = "203.0.113.9") -> str:
        flags = f"--connect-to ::{address}:80 {ENCRYPTED} -H 'X-Forwarded-For: {visitor}'"
        return tunnel.run(f"curl -s --noproxy '*' {flags} -w ' %{{http_code}}' http://{url}")

    own = tunnel.address_by_network["traefik-public"]
    assert forward("marked.example.com") == f"staff 203.0.113.9, {own} 200"
    assert forward("staff.example.com").endswith("401")
    assert forward("office.example.com").endswith("200")
    assert forward("office.example.com", "192.0.2.1").endswith("403")
    assert visit(site, f"http://{DOMAIN}/", ENCRYPTED).endswith(f"301 https://{DOMAIN}/")


@pytest.mark.usefixtures("tunnel")
def test_read_timeout_drops_uploads_and_idle_strangers(site: HttpsSite) -> None:
    visitor, head = Visitor(site.lab.outside.process, DOMAIN), f"HTTP/1.1\r\nHost: {DOMAIN}\r\n"

    def time_stranger(text: str | None) -> float:
        connect = visitor.connect if text is None else visitor.connect_tls
        with connect(site.lab.nodes[-1].address, 443, timeout_s=30) as connection:
            started = time.monotonic()
            connection.sendall((text or "").encode())
            while connection.recv(4096):
                pass
            return time.monotonic() - started

    strangers = (None, "", f"GET / {head}", f"PUT / {head}Content-Length: 9\r\n\r\na")
    with ThreadPoolExecutor(len(strangers)) as pool:
        waits = list(pool.map(time_stranger, strangers))
    print(f"The strangers were dropped after {min(waits):.1f} to {max(waits):.1f} s.")
    assert min(waits) > 3
    # The limit is only for the request, and not for its answer.
    assert visit(site, f"{DOMAIN}/?7", "-X PUT -d a") == "web 1 200"
