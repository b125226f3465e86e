"""The CI job of docs/how-to/previews.md gives a pull request a protected site, and removes it."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

import pytest
from ruamel.yaml import YAML

from tests.support.https.site import DOMAIN, start_site
from tests.support.needs import POOL, needs
from tests.support.networks.lab import IMAGE
from tests.support.networks.power import boot_on_disk
from tests.support.pages import DOCS, blocks_of
from tests.support.waiting import WAIT_S, until

pytestmark = [needs(*POOL), pytest.mark.timeout(400)]

PAGE = DOCS / "how-to" / "previews.md"
PREVIEW = "pr-12.preview.example.com"
WEB = {
    "image": IMAGE,
    "entrypoint": ["/usr/bin/python3", "-m", "http.server", "-d", "/data", "8000"],
    "volumes": ["/usr:/usr:ro", "data:/data"],
    "stop_signal": "SIGKILL",
    "x-domains": [f"{DOMAIN}:8000"],
    "deploy": {"labels": {"swarm.snapshots": "true"}},
}
# This server knows no method.
BROKEN = "from http.server import *; HTTPServer(('', 8000), BaseHTTPRequestHandler).serve_forever()"


def test_job_makes_and_removes_a_protected_preview(tmp_path: Path) -> None:
    _, override, workflow = re.findall(r"```yaml\n(.*?)```", PAGE.read_text(), re.DOTALL)
    *_, make, remove = YAML(typ="safe").load(workflow)["jobs"]["preview"]["steps"]
    with start_site(managers=1, workers=1, start_node=boot_on_disk) as site:
        lab, folder = site.lab, tmp_path
        site.authority.start()
        site.point_domain(PREVIEW)
        site.deploy_traefik()
        project = {"services": {"web": WEB}, "volumes": {"data": {}}}
        (folder / "compose.yaml").write_text(json.dumps(project))
        (folder / "compose.ci.yaml").write_text("services: {}")
        (folder / "compose.preview.yaml").write_text(override)
        lab.swarmctl(f"stack deploy -c {folder}/compose.yaml shop")
        lab.swarmctl("exec shop_web sh -c 'echo orders >/data/index.html'")
        # The test's image needs the node's /usr.
        user = blocks_of(PAGE)[-1].text.strip().removeprefix("swarmctl ")
        token = lab.swarmctl(f"{user} --host-access").split()[-1]

        def run_step(step: dict[str, str]) -> str:
            values = f"SWARM_TOKEN={token} PREVIEW=pr-12 PREVIEW_PASSWORD=secret"
            command = step["run"].replace("swarmctl", f"{sys.executable} -m swarm.cli")
            return lab.outside.run(f"cd {folder}; export {values}; {command} 2>&1")

        def visit(name: str, flags: str = "") -> str:
            route = f"--connect-to ::{lab.nodes[-1].address}:"
            curl = f"curl -sk {route} -w ' %{{http_code}}' {flags} https://{name}"
            return " ".join(lab.outside.shell(f"{curl}; :").split())

        printed = run_step(make)
        assert f"serves https://{PREVIEW}" in printed
        assert f"{PREVIEW} (protected). It can't reach the outside." in printed
        assert visit(PREVIEW).endswith("401")
        assert visit(PREVIEW, "-u team:secret") == "orders 200"
        lab.swarmctl("exec pr-12_web sh -c 'echo tests >/data/index.html'")
        assert (visit(PREVIEW, "-u team:secret"), visit(DOMAIN)) == ("tests 200", "orders 200")
        (task,) = lab.wait_for_tasks("pr-12_web", 1)
        assert task.try_asking(lab.outside.address) is None

        assert "Removing volume pr-12_data" in run_step(remove)
        until(lambda: visit(PREVIEW).endswith("404"), WAIT_S, "the preview's domain is gone")
        assert "pr-12" not in lab.swarmctl("volume ls") + lab.swarmctl("volume generation ls")
        assert visit(DOMAIN) == "orders 200"

        # Without a domain of its own, a preview must answer the request for production's.
        plain = "swarmctl stack deploy -c compose.yaml --data-from shop"
        assert "serves pr-13_web:8000" in run_step({"run": f"{plain} pr-13"})
        project["services"]["web"] = WEB | {"entrypoint": ["/usr/bin/python3", "-c", BROKEN]}
        (folder / "compose.yaml").write_text(json.dumps(project))
        printed = run_step({"run": f"{plain} pr-14 2>&1; echo exit $?"})
        assert "pr-14_web:8000 answers 501" in printed
        assert printed.split()[-2:] == ["exit", "1"]
