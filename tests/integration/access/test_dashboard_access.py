"""Who may use the dashboard's server, and for what. These tests act as a hostile browser."""

import asyncio
import json
import re
import ssl
from contextlib import AsyncExitStack

import aiohttp
import pytest

from swarm import api
from swarm.gateways.dashboard.server import TABS_MAX
from swarm.gateways.dashboard.tab import CALLS_PER_TAB_MAX, WINDOW_BYTES
from tests.support.dashboard.server import run_dashboard, write_certificate
from tests.support.dashboard.tabs import call, open_tab
from tests.support.loopback.cluster import on_oci
from tests.support.users import create_user

# A deployer's tasks need a runtime that confines them.
pytestmark = on_oci

PASSWORD = "hunter2-marker"
TEAM = ("--user-header", "X-User", "--proxy", "127.0.0.1/32")
SCALE = {"kind": "scale", "id": "shop_web", "replicas": 2}


@pytest.fixture
def tokens(cluster):
    """Create a service of anna's stack with a long log and a password. Return tokens by user."""
    command = ("sh", "-c", f"seq 300000; exec sleep 1000 # {PASSWORD}")
    flags = ("--name=shop_web", "--update-monitor=1ms", "--network=none", "--stop-signal=KILL")
    cluster.do("service", "create", *flags, "swarm/demo", *command)
    cluster.do("service", "update", f"--env-add=A={PASSWORD}", "shop_web")
    yield {"anna": create_user(cluster, "anna", "shop"), "ben": create_user(cluster, "ben", "blog")}
    with cluster.connect() as client:
        for user in client.users.list():
            client.users.remove(user.id)


@pytest.fixture
async def http():
    connector, cookies = aiohttp.TCPConnector(limit=0), aiohttp.DummyCookieJar()
    async with aiohttp.ClientSession(connector=connector, cookie_jar=cookies) as session:
        yield session


async def status_of(http, url, **headers):
    async with http.get(url, headers=headers) as response:
        return response.status


async def watch_until(socket, text):
    """Return all rows that a new watch sends, up to the first message with this text."""
    await socket.send_json({"id": 0, "call": "Watch"})
    seen = ""
    while text not in seen:
        seen += await socket.receive_str()
    await socket.send_json({"id": 0, "cancel": True})
    return seen


async def wait_until_closed(socket):
    async with asyncio.timeout(60):
        async for _ in socket:
            pass


async def test_login_needs_code_cookie_key_host_and_origin(cluster, tokens, http):
    with run_dashboard(cluster.environment()) as dashboard:
        for path in ("/socket", "/login", "/login?code=x"):
            assert await status_of(http, dashboard.url + path) == 403
        assert await status_of(http, dashboard.link, Host="evil.example") == 403
        async with http.get(dashboard.link) as response:
            cookie, *attributes = response.headers["Set-Cookie"].split("; ")
            [key] = re.findall(r'#key=([^"]+)', await response.text())
            assert "default-src 'self'" in response.headers["Content-Security-Policy"]
        assert {"HttpOnly", "SameSite=Strict"} <= set(attributes)
        assert await status_of(http, dashboard.link) == 403
        assert await status_of(http, f"{dashboard.url}/login?code=") == 403
        assert await status_of(http, dashboard.url, Cookie=cookie) == 200
        for wrong in (
            {"Host": "evil.example"},
            {"Origin": "http://127.0.0.1:1"},
            {"Origin": "null"},
        ):
            assert await status_of(http, dashboard.url, Cookie=cookie, **wrong) == 403
            assert (
                await status_of(http, f"{dashboard.url}/socket?key={key}", Cookie=cookie, **wrong)
                == 403
            )
        assert await status_of(http, f"{dashboard.url}/socket", Cookie=cookie) == 403
        assert await status_of(http, f"{dashboard.url}/socket?key={key}") == 403
        async with open_tab(http, dashboard, key, Cookie=cookie) as socket:
            history = str(await call(socket, "History", {"reference": "shop_web"}))
            assert "Env.A" in history
            assert PASSWORD not in history


async def test_token_logs_in_over_tls_until_logout_or_removal(cluster, tokens, tmp_path):
    async def log_in(token):
        async with http.post(f"{dashboard.url}/session", data=token, headers=origin) as response:
            if not response.ok:
                return await response.text()
            cookie, *attributes = response.headers["Set-Cookie"].split("; ")
            assert {"HttpOnly", "SameSite=Strict", "Secure"} <= set(attributes)
            return {"key": (await response.json())["key"], "Cookie": cookie}

    async def ask(method, session):
        url = f"{dashboard.url}/session?key={session['key']}"
        async with http.request(method, url, headers={"Cookie": session["Cookie"]}) as response:
            return await response.text()

    with run_dashboard(cluster.environment(), *write_certificate(tmp_path)) as dashboard:
        write_certificate(tmp_path)  # A renewal needs no restart.
        assert "code" not in dashboard.link
        origin, trust = (
            {"Origin": dashboard.url},
            ssl.create_default_context(cafile=tmp_path / "ca.pem"),
        )
        connector, cookies = aiohttp.TCPConnector(ssl=trust), aiohttp.DummyCookieJar()
        async with aiohttp.ClientSession(connector=connector, cookie_jar=cookies) as http:
            assert "damaged" in await log_in(tokens["anna"][:-9])
            anna, ben = await log_in(tokens["anna"]), await log_in(tokens["ben"])
            assert "aren't logged in" in await ask("GET", {**ben, "key": anna["key"]})
            async with (
                open_tab(http, dashboard, **anna) as own,
                open_tab(http, dashboard, **ben) as other,
            ):
                assert '"name":"anna"' in await watch_until(own, "shop_web")
                assert '"name":"ben"' in await watch_until(other, "shop_web")
                assert "item" in await call(own, "Plan", SCALE)
                assert "User ben may not" in (await call(other, "Plan", SCALE))["error"]

                await ask("DELETE", ben)
                await other.send_json({"id": -1, "call": "Watch"})
                assert all(message.json()["id"] != -1 for message in [m async for m in other])
                cluster.do("user", "rm", "anna")
                await wait_until_closed(own)
            assert "aren't logged in" in await ask("GET", ben)
            assert "revoked" in await ask("GET", anna)
            assert "revoked" in await log_in(tokens["anna"])


async def test_expired_login_closes_the_tab_and_says_why(cluster, http):
    async def log_in():
        origin = {"Origin": dashboard.url}
        async with http.post(f"{dashboard.url}/session", data=token, headers=origin) as response:
            cookie = response.headers["Set-Cookie"].partition(";")[0]
            return {"key": (await response.json())["key"], "Cookie": cookie}

    async def ask_session(key, **headers):
        async with http.get(f"{dashboard.url}/session?key={key}", headers=headers) as response:
            return await response.text()

    token = create_user(cluster, "anna", "shop")
    try:
        with run_dashboard(cluster.environment(), session_s=2) as dashboard:
            anna = await log_in()
            async with open_tab(http, dashboard, **anna) as socket:
                await socket.send_json({"id": 0, "call": "Watch"})
                await wait_until_closed(socket)
            assert "session has expired" in await ask_session(**anna)
            address = f"{dashboard.url}/socket?key={anna['key']}"
            assert await status_of(http, address, Cookie=anna["Cookie"]) == 403
            async with open_tab(http, dashboard, **await log_in()):
                assert "aren't logged in" in await ask_session(**anna)
    finally:
        cluster.do("user", "rm", "anna")


async def test_only_a_stacks_deployer_sees_values_in_a_plan(cluster, tokens, http):
    create_user(cluster, "vera", "shop", role=api.USER_ROLE_VIEWER)
    back = {"kind": "rollback", "id": "shop_web", "revision": 1}
    with run_dashboard(cluster.environment(), *TEAM) as dashboard:
        for name in ("anna", "ben", "vera", "nobody"):
            async with open_tab(http, dashboard, **{"X-User": name}) as socket:
                assert PASSWORD not in str(await call(socket, "Plan", back))
                reply = await call(socket, "Plan", {**back, "showsValues": True})
                assert (PASSWORD in str(reply)) == (name == "anna")
                assert reply.get("isRefused", False) == (name != "anna")


@pytest.mark.parametrize("who", ["guest", "ben"])
async def test_guest_and_own_token_get_only_their_rights(cluster, tokens, http, who):
    environment = cluster.environment() | ({"SWARM_TOKEN": tokens[who]} if who in tokens else {})
    calls = {
        "Explain": {"service": "shop_web"},
        "History": {"reference": "shop_web"},
        "ServiceLogs": {"references": ["shop_web"], "options": {"stdout": True, "tail": 1}},
        "Attach": {"reference": next(iter(cluster.running("shop_web")))},
        "Drill": {"node": "worker-1"},
        "Releases": {"stack": "shop"},
        "Definition": {"stack": "shop"},
        "Users": {},
        "Volumes": {},
        "Images": {},
        "Plan": {"kind": "deploy", "name": "shop", "text": "services: {a: {image: swarm/demo}}"},
    }
    with run_dashboard(environment, *(() if who in tokens else ("--read-only",))) as dashboard:
        async with http.get(dashboard.link) as response:
            cookie = response.headers.get("Set-Cookie", "").partition(";")[0]
            key = "".join(re.findall(r'#key=([^"]+)', await response.text()))
        async with open_tab(http, dashboard, key, Cookie=cookie) as socket:
            seen = await watch_until(socket, "shop_web")
            replies = {method: await call(socket, method, calls[method]) for method in calls}
            assert "no such method" in (await call(socket, "GetService", {}))["error"]
    assert PASSWORD not in f"{seen} {replies}"
    for method in ("ServiceLogs", "Attach", "Drill", "Plan", "Releases", "Definition", "Users"):
        assert replies[method]["isRefused"], replies[method]
        assert who in replies[method]["error"]


async def test_proxys_names_get_the_rights_of_their_users(cluster, tokens, http):
    with run_dashboard(cluster.environment(), *TEAM) as dashboard:
        assert await status_of(http, dashboard.url) == 403
        async with open_tab(http, dashboard, **{"X-User": "carl"}) as socket:
            assert "User carl may not" in (await call(socket, "Plan", SCALE))["error"]
        headers = {"X-User": "anna", "X-Forwarded-For": "203.0.113.7"}
        async with open_tab(http, dashboard, **headers) as socket:
            plan = (await call(socket, "Plan", SCALE))["item"]
            assert "expired" in (await call(socket, "Apply", {"plan": "another"}))["error"]
            assert "item" in await call(socket, "Apply", {"plan": plan["ID"]})
            await socket.send_json({"id": 0, "call": "Audit", "request": {"user": "", "stack": ""}})
            record = (await socket.receive_json())["item"]["records"][-1]
            assert (record["User"], record["From"]) == ("anna", "203.0.113.7")

        # All guests share one limit, so they can't lock a user out.
        async with AsyncExitStack() as tabs:
            for number in range(TABS_MAX):
                guest = {"X-User": f"guest-{number}"}
                socket = await tabs.enter_async_context(open_tab(http, dashboard, **guest))
            assert "malformed" in (await call(socket, "Stats", {}))["error"]
            assert await status_of(http, f"{dashboard.url}/socket", **{"X-User": "carl"}) == 503
            await tabs.enter_async_context(open_tab(http, dashboard, **{"X-User": "anna"}))


async def test_tab_cannot_make_the_server_hold_more_than_limits(cluster, tokens, http):
    logs = {"references": ["shop_web"], "options": {"tail": -1, "stdout": True}}
    with run_dashboard(cluster.environment(), *TEAM) as dashboard:
        async with open_tab(http, dashboard, **{"X-User": "anna"}) as socket:
            for request in (None, [], {"kind": 1}, {**SCALE, "replicas": -1}):
                assert (await call(socket, "Plan", request))["error"] == "The request is malformed."

            await socket.send_json({"id": -1, "call": "ServiceLogs", "request": logs})
            sizes = []
            while sum(sizes) < WINDOW_BYTES:
                sizes.append(len(json.dumps((await socket.receive_json())["item"])))
            await socket.send_json({"id": -2, "call": "Stats", "request": {"node": ""}})
            assert await socket.receive_json() == {"id": -2, "end": True}
            await socket.send_json({"id": -1, "handled": len(sizes)})
            assert (await socket.receive_json())["id"] == -1

        async with open_tab(http, dashboard, **{"X-User": "carl"}) as socket:
            for number in range(CALLS_PER_TAB_MAX + 1):
                await socket.send_json({"id": number, "call": "Watch"})
            while "error" not in (reply := await socket.receive_json()):
                pass
            assert reply["id"] == CALLS_PER_TAB_MAX
            await socket.send_str("[")
            await wait_until_closed(socket)


async def test_server_exits_while_a_frozen_tab_has_open_calls(cluster, tokens, http):
    calls = {
        "Watch": {},
        "Events": {"sinceNs": "1"},
        "ServiceLogs": {
            "references": ["shop_web"],
            "options": {"stdout": True, "follow": True, "tail": 1},
        },
    }
    async with AsyncExitStack() as tabs:
        # Leaving this block waits for the server's exit, and the tab can't answer meanwhile.
        with run_dashboard(cluster.environment(), *TEAM) as dashboard:
            socket = await tabs.enter_async_context(open_tab(http, dashboard, **{"X-User": "anna"}))
            for number, (method, request) in enumerate(calls.items()):
                await socket.send_json({"id": number, "call": method, "request": request})
                while (reply := await socket.receive_json())["id"] != number:
                    pass
                assert "item" in reply


@pytest.mark.parametrize(
    ("flags", "advice"),
    [
        (("--listen", "0.0.0.0:0"), "needs TLS. Add --tls-cert"),
        (("--user-header", "X-User"), "needs --proxy"),
        (("--tls-cert", "/dev/null"), "Cannot use the certificate"),
        (("--grafana", "javascript:alert(1)"), "must begin with http://"),
    ],
)
def test_unsafe_flags_are_refused_with_advice(cluster, flags, advice):
    done = cluster.run("ui", *flags)
    assert (done.returncode, done.stdout) == (125, "")
    assert advice in done.stderr
