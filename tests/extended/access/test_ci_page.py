"""The CI job of docs/how-to/deploy-compose.md releases the shop with nothing but a token."""

import os
import re
import subprocess
import sys
from pathlib import Path

from ruamel.yaml import YAML

from tests.support.docker.registry import write_app
from tests.support.loopback.shop import (
    SHOP_MARKS,
    await_title,
    copy_shop,
    load_shop_images,
    read_title,
)
from tests.support.pages import DOCS, blocks_of

pytestmark = SHOP_MARKS

PAGE = DOCS / "how-to" / "deploy-compose.md"


def test_job_with_one_secret_releases_the_shop(clusters, tmp_path):
    def run_script(script, environment):
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        command = ["bash", "-eo", "pipefail", "-c", script]
        done = subprocess.run(
            command,
            cwd=shop,
            env=environment | {"PATH": path},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    cluster = clusters.up(1, 1, "oci")
    load_shop_images(cluster, tmp_path)
    shop, home = copy_shop(tmp_path / "shop"), tmp_path / "home"
    (shop / "db_password.txt").unlink()
    home.mkdir()
    [preparation] = [block for block in blocks_of(PAGE) if "shop-ci" in block.text]
    [workflow] = re.findall(r"```yaml\n(on:.*?)```", PAGE.read_text(), re.DOTALL)
    step = YAML(typ="safe").load(workflow)["jobs"]["deploy"]["steps"][-1]
    [variable] = step["env"]
    token = run_script(preparation.text, cluster.environment()).split()[-1]
    job = {variable: token, "HOME": str(home), "PYTHONPATH": os.environ.get("PYTHONPATH", "")}
    addresses = [cluster.address(name) for name in cluster.nodes()]

    run_script(step["run"], job)
    await_title(addresses, "The shop")
    web = shop / "app" / "web.py"
    web.write_text(web.read_text().replace('"The shop"', '"Second"', 1))
    run_script(step["run"], job)
    assert {read_title(address) for address in addresses * 10} == {"Second"}
    assert len(cluster.running("shop_web")) == 2

    run_script(f"swarmctl load <{write_app(tmp_path, 'v1', 'shop/app:1')}", job)
    assert "BEGIN CERTIFICATE" in run_script("swarmctl registry trust", job)
    actions = {(row["Action"], row["Result"]) for row in cluster.rows("audit", "--user=shop-ci")}
    assert ("stack deploy", "started") in actions
    assert "refused" not in {result for _, result in actions}
