"""The dashboard backs up a stack to a real S3 server, and shows the result."""

import asyncio
import re

import aiohttp
import pytest

from swarm import api
from tests.support.dashboard.server import run_dashboard
from tests.support.dashboard.tabs import call, open_tab
from tests.support.loopback.cluster import on_oci
from tests.support.needs import TRANSFERS, needs
from tests.support.volumes.s3 import PASSWORD, S3, serve_s3_on_loopback
from tests.support.waiting import until

pytestmark = [on_oci, needs(*TRANSFERS, "weed")]

BLOG = """
services:
  db:
    image: swarm/demo
    command: [sh, -c, "echo saved >/data/note; sleep 999"]
    stop_signal: SIGKILL
    network_mode: none
    volumes: ["rows:/data"]
volumes: {rows: }
"""


@pytest.fixture
def s3(cluster, tmp_path):
    """Yield the server behind the shared cluster's default target. The blog starts meanwhile."""
    (tmp_path / "blog.yaml").write_text(BLOG)
    cluster.do("stack", "deploy", "--detach", "-c", str(tmp_path / "blog.yaml"), "blog")
    (folder := tmp_path / "s3").mkdir()
    keys = dict(line.split("=") for line in S3.format_keys("swarm").split())
    with serve_s3_on_loopback(folder) as (server, location), cluster.connect() as client:
        request = api.CreateBackupTargetRequest(
            name="s3", location=location, password=PASSWORD, environment=keys, schedule="manual"
        )
        client.backup_targets.create(request)
        yield server
        client.backup_targets.remove("s3")


async def test_stack_is_backed_up_to_s3(cluster, s3):
    with run_dashboard(cluster.environment()) as dashboard:
        async with aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True)) as http:
            async with http.get(dashboard.link) as response:
                [key] = re.findall(r'#key=([^"]+)', await response.text())
            async with open_tab(http, dashboard, key) as socket, asyncio.timeout(90):
                until(lambda: cluster.run("exec", "blog_db", "cat", "/data/note").stdout)
                plan = (await call(socket, "Plan", {"kind": "backup", "stack": "blog"}))["item"]
                assert "item" in await call(socket, "Apply", {"plan": plan["ID"]})
                row = {"endedAt": 0}
                while not row["endedAt"]:  # The server admits only some calls a second.
                    row = (await call(socket, "Transfers", {}))["item"]["transfers"][0]
    assert row["level"] == "good", row
    assert row["text"].startswith("Backed up blog_rows of stack blog")
    assert s3.run_restic("blog", "dump latest volumes/blog_rows/note") == "saved\n"
