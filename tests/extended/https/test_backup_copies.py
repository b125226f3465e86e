"""The copy of a backup has no domain, and must still answer the pages of the original."""

import json

import pytest

from tests.support.https.site import DOMAIN, start_site
from tests.support.needs import POOL, needs
from tests.support.networks.lab import IMAGE
from tests.support.networks.power import boot_on_disk
from tests.support.volumes.failovers import show

pytestmark = [needs(*POOL), pytest.mark.timeout(400)]

# With a damaged file at its start, this server knows no method.
SERVER = """
import os
from http.server import *
handler = BaseHTTPRequestHandler if os.path.exists('/data/damaged') else SimpleHTTPRequestHandler
HTTPServer(('', 8000), handler).serve_forever()
"""
WEB = {
    "image": IMAGE,
    "entrypoint": ["/usr/bin/python3", "-c", SERVER],
    "volumes": ["/usr:/usr:ro", "data:/data"],
    "stop_signal": "SIGKILL",
    "x-domains": [f"{DOMAIN}:8000"],
}


def test_copy_of_a_damaged_backup_fails_and_stays(tmp_path):
    with start_site(managers=1, workers=1, start_node=boot_on_disk) as site:
        lab, file, password = site.lab, tmp_path / "compose.yaml", tmp_path / "password"
        site.authority.start()
        site.deploy_traefik()
        file.write_text(json.dumps({"services": {"web": WEB}, "volumes": {"data": {}}}))
        password.write_text("only for this test")
        lab.swarmctl(f"stack deploy -c {file} shop")
        target = f"--password-file {password} --schedule manual spare node:{lab.nodes[0].name}"
        lab.swarmctl(f"backup target add {target}")

        def try_backup(name):
            lab.swarmctl("backup create shop")
            return lab.nodes[0].swarmctl(f"backup restore --as {name} shop 2>&1; echo exit $?")

        printed = try_backup("good")
        assert printed.split()[-2:] == ["exit", "0"], printed
        lab.swarmctl("exec shop_web sh -c ': >/data/damaged'")
        printed = try_backup("bad")
        assert "bad_web:8000 answers 501" in printed, printed
        assert printed.split()[-2:] == ["exit", "1"]
        assert "501" in show(lab.nodes[0], "service logs bad_web")
        assert lab.swarmctl("exec bad_web ls /data").split() == ["damaged"]
