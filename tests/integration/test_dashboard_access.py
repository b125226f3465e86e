"""Who may use the dashboard's server, and for what. These tests act as a hostile browser."""

import asyncio
import json
import re
from contextlib import AsyncExitStack, asynccontextmanager

import aiohttp
import pytest

from swarm.gateways.dashboard.methods import METHODS
from swarm.gateways.dashboard.server import TABS_MAX
from swarm.gateways.dashboard.tab import CALLS_PER_TAB_MAX, WINDOW_BYTES
from swarm.manager.api.authorization import CONTROL_METHODS
from tests.support.dashboards import run_dashboard

PASSWORD = "hunter2-marker"
TEAM = ("--user-header", "X-User", "--proxy", "127.0.0.1/32", "--admins", "anna,ben")


@pytest.fixture
def web(cluster):
    """Create a service with a long log, and with the password wherever a user can put it."""
    command = ("sh", "-c", f"seq 300000; exec sleep 1000 # {PASSWORD}")
    cluster.do("service", "create", "--name=web", "--update-monitor=1ms", "swarm/demo", *command)
    cluster.do("service", "update", f"--env-add=A={PASSWORD}", f"--label-add=b={PASSWORD}", "web")


@pytest.fixture
async def http():
    connector, cookies = aiohttp.TCPConnector(limit=0), aiohttp.DummyCookieJar()
    async with aiohttp.ClientSession(connector=connector, cookie_jar=cookies) as session:
        yield session


async def status_of(http, url, **headers):
    async with http.get(url, headers=headers) as response:
        return response.status


@asynccontextmanager
async def open_tab(http, dashboard, key="", **headers):
    async with http.ws_connect(f"{dashboard.url}/socket?key={key}", headers=headers) as socket:
        assert "hello" in await socket.receive_json()
        yield socket


async def call(socket, method, request):
    """Make a call, and return its first reply after waiting for its last."""
    call.last_id = getattr(call, "last_id", 0) + 1
    await socket.send_json({"id": call.last_id, "call": method, "request": request})
    replies = [await socket.receive_json()]
    while "item" in replies[-1]:
        replies.append(await socket.receive_json())
    return replies[0]


async def test_login_needs_code_cookie_key_host_and_origin(cluster, web, http):
    with run_dashboard(cluster.environment()) as dashboard:
        for path in ("/", "/services/web", "/static/app.js", "/socket", "/login", "/login?code=x"):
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
            assert PASSWORD in str(await call(socket, "History", {"reference": "web"}))


async def test_read_only_refuses_changes_and_shows_no_values(cluster, web, http):
    looks = {
        "Explain": {"service": "web"},
        "History": {"reference": "web"},
        "Stats": {"node": cluster.do("node", "ls", "--quiet").split()[0]},
        "Events": {"sinceNs": "1"},
        "Watch": {},
    }
    with run_dashboard(cluster.environment(), "--read-only") as dashboard:
        async with open_tab(http, dashboard) as socket:
            for method in {*CONTROL_METHODS, *METHODS} - looks.keys():
                reply = await call(socket, method, {"kind": "remove", "id": "web"})
                assert re.search("only look|no such method", reply["error"]), method
        for method, request in looks.items():
            async with open_tab(http, dashboard) as socket:
                await socket.send_json({"id": 1, "call": method, "request": request})
                seen = ""
                while not re.search("web|differences|taskId", seen):
                    seen += json.dumps((await socket.receive_json())["item"])
                assert PASSWORD not in seen, method


async def test_team_changes_are_recorded_under_the_users_name(cluster, web, http):
    scale = {"kind": "scale", "id": "web", "replicas": 2}
    with run_dashboard(cluster.environment(), *TEAM) as dashboard:
        assert await status_of(http, dashboard.url) == 403
        async with open_tab(http, dashboard, **{"X-User": "carl"}) as socket:
            assert "only look" in (await call(socket, "Plan", scale))["error"]
        async with open_tab(http, dashboard, **{"X-User": "anna"}) as socket:
            plan = (await call(socket, "Plan", scale))["item"]
            assert "expired" in (await call(socket, "Apply", {"plan": "another"}))["error"]
            assert "item" in await call(socket, "Apply", {"plan": plan["ID"]})
    assert re.fullmatch(
        r"(\S+|uid \d+) for anna", cluster.rows("history", "service", "web")[0]["CreatedBy"]
    )


async def test_tab_cannot_make_the_server_hold_more_than_limits(cluster, web, http):
    logs = {"references": ["web"], "options": {"tail": -1, "stdout": True}}
    with run_dashboard(cluster.environment(), *TEAM) as dashboard:
        async with open_tab(http, dashboard, **{"X-User": "anna"}) as socket:
            for request in (None, [], {"kind": 1}, {"kind": "scale", "id": "web", "replicas": -1}):
                assert (await call(socket, "Plan", request))["error"] == "The request is malformed."

            await socket.send_json({"id": -1, "call": "ServiceLogs", "request": logs})
            sizes = []
            while sum(sizes) < WINDOW_BYTES:
                sizes.append(len(json.dumps((await socket.receive_json())["item"])))
            assert "revisions" in (await call(socket, "History", {"reference": "web"}))["item"]
            await socket.send_json({"id": -1, "handled": len(sizes)})
            assert (await socket.receive_json())["id"] == -1

        async with open_tab(http, dashboard, **{"X-User": "carl"}) as socket:
            for number in range(CALLS_PER_TAB_MAX + 1):
                await socket.send_json({"id": number, "call": "Watch"})
            while "error" not in (reply := await socket.receive_json()):
                pass
            assert reply["id"] == CALLS_PER_TAB_MAX
            await socket.send_str("[")
            async with asyncio.timeout(60):
                async for _ in socket:
                    pass


async def test_visitors_cannot_poll_all_nodes_or_lock_out_admins(cluster, web, http):
    with run_dashboard(cluster.environment(), *TEAM) as dashboard:
        async with AsyncExitStack() as tabs:
            for _ in range(TABS_MAX):
                socket = await tabs.enter_async_context(
                    open_tab(http, dashboard, **{"X-User": "carl"})
                )
            assert "malformed" in (await call(socket, "Stats", {}))["error"]
            assert "end" in await call(socket, "Stats", {"node": ""})
            assert await status_of(http, f"{dashboard.url}/socket", **{"X-User": "carl"}) == 503
            await tabs.enter_async_context(open_tab(http, dashboard, **{"X-User": "anna"}))


async def test_server_exits_while_a_frozen_tab_has_open_calls(cluster, web, http):
    calls = {
        "Watch": {},
        "Events": {"sinceNs": "1"},
        "ServiceLogs": {
            "references": ["web"],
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
        (("--listen", "0.0.0.0:0"), "Add --read-only to let everybody look"),
        (("--user-header", "X-User"), "needs both --user-header and --proxy"),
        (("--read-only", "--admins", "anna"), "has no admins"),
        (("--grafana", "javascript:alert(1)"), "must begin with http://"),
    ],
)
def test_unsafe_flags_are_refused_with_advice(cluster, flags, advice):
    done = cluster.run("ui", *flags)
    assert (done.returncode, done.stdout) == (125, "")
    assert advice in done.stderr
