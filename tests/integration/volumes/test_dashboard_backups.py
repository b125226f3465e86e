"""The dashboard backs up a stack to a real S3 server, and restores it after its removal."""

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
    command: [sh, -c, "[ -e /data/note ] && touch /data/found; echo saved >/data/note; sleep 999"]
    stop_signal: SIGKILL
    network_mode: none
    volumes: ["rows:/data"]
volumes: {rows: }
"""


@pytest.fixture
def s3(cluster, tmp_path):
    """Yield the server behind the shared cluster's default target."""
    (folder := tmp_path / "s3").mkdir()
    keys = dict(line.split("=") for line in S3.format_keys("swarm").split())
    with serve_s3_on_loopback(folder) as (server, location), cluster.connect() as client:
        request = api.CreateBackupTargetRequest(
            name="s3", location=location, password=PASSWORD, environment=keys, schedule="manual"
        )
        client.backup_targets.create(request)
        yield server
        client.backup_targets.remove("s3")


async def do_it(socket, **change):
    plan = (await call(socket, "Plan", change))["item"]
    return (await call(socket, "Apply", {"plan": plan["ID"]}))["item"]


async def read_result(socket):
    """Wait until the newest backup or restore has ended, and return what the page shows."""
    async with asyncio.timeout(60):
        while not (row := (await call(socket, "Transfers", {}))["item"]["transfers"][0])["endedAt"]:
            pass  # The server admits only some calls a second.
    assert row["level"] == "good", row
    return row["text"]


async def test_stack_is_backed_up_and_restored_after_removal(cluster, s3):
    def read_file(name):
        return cluster.run("exec", "blog_db", "cat", f"/data/{name}")

    deploy = {"kind": "deploy", "name": "blog", "text": BLOG}
    with run_dashboard(cluster.environment()) as dashboard, cluster.connect() as client:
        async with aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True)) as http:
            async with http.get(dashboard.link) as response:
                [key] = re.findall(r'#key=([^"]+)', await response.text())
            async with open_tab(http, dashboard, key) as socket:
                await do_it(socket, **deploy)
                until(lambda: read_file("note").stdout, saying="the note is written")
                await do_it(socket, kind="backup", stack="blog")
                assert "Backed up blog_rows of stack blog" in await read_result(socket)

                cluster.do("stack", "rm", "--detach=false", "blog")
                until(lambda: not any(one.in_use for one in client.volumes.list().volumes))
                cluster.do("volume", "rm", "--force", "blog_rows")
                [backup] = (await call(socket, "Backups", {"stack": "blog"}))["item"]["backups"]
                assert s3.run_restic("blog", f"dump {backup['id']} volumes/blog_rows/note") == (
                    "saved\n"
                )
                await do_it(socket, kind="restore", stack="blog", backup=backup["id"])
                assert "Restored blog_rows of stack blog" in await read_result(socket)
                await do_it(socket, **deploy)
                until(lambda: read_file("note").stdout, saying="the service runs again")
                assert read_file("found").returncode == 0
