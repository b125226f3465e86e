"""The recipe in examples/logs ships every line to a store outside the cluster."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.images.debian import write_syslog_ng_image
from tests.support.needs import needs
from tests.support.networks.lab import use_machines
from tests.support.pages import installed_machines
from tests.support.waiting import until

pytestmark = [pytest.mark.timeout(600), needs("syslog-ng", "openssl")]

RECIPE = Path(__file__).parents[3] / "examples" / "logs"
STORE = """
import base64, http.server, os, ssl
class Store(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        assert base64.b64decode(self.headers["Authorization"].split()[1]) == b"shop:pa$s word"
        with open("/srv/lines", "ab") as file:
            file.write(body)
        self.send_response(204), self.end_headers()
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/srv/cert.pem", "/srv/key.pem")
server = http.server.HTTPServer(("", 443), Store)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"""
START_STORE = "setsid $PYTHON /srv/store.py </dev/null >/dev/null 2>&1 & echo $! >/srv/pid"
BRIEF = "--stop-signal KILL swarm/demo sh -c 'echo slot $S; sleep 999'"
JOB = "swarmctl service create --mode replicated-job --name {name} swarm/demo sh -c '{script}'"


@pytest.mark.parametrize("runtime", ["oci", "docker"])
def test_lines_reach_the_store_also_after_its_outage(runtime: str, tmp_path: Path) -> None:
    with use_machines(installed_machines(["n1", "store"])) as (node, store):
        make_certificate = (
            "openssl req -x509 -newkey ed25519 -nodes -keyout key.pem -out cert.pem "
            f"-subj /CN=store -addext subjectAltName=IP:{store.address}"
        )
        subprocess.run(make_certificate.split(), cwd=tmp_path, check=True, capture_output=True)
        (tmp_path / "store.py").write_text(STORE)
        shutil.copytree(tmp_path, store.path("/srv"), dirs_exist_ok=True)
        store.machine.shell(f"touch /srv/lines; {START_STORE}")

        if runtime == "docker":
            node.start_dockerd()
        run = node.machine.shell
        run("/root/swarm/deploy/install.sh --init")
        image = node.path("/run/base.tar")
        write_syslog_ng_image(image, "debian:12-slim", (tmp_path / "cert.pem").read_text())
        run("swarmctl image load </run/base.tar")
        shutil.copytree(RECIPE, node.path("/srv/logs"))
        # The stand-in for the base image already has the packages.
        node.path("/srv/logs/Dockerfile").write_text("FROM debian:12-slim\n")

        def wait_for(service: str, last: str) -> list[dict]:
            def find() -> list[dict]:
                entries = map(json.loads, store.path("/srv/lines").read_text().split("\n")[:-1])
                own = [entry for entry in entries if entry["service"] == service]
                return own if any(entry["message"] == last for entry in own) else []

            return until(find, timeout_s=90, saying=f"the last line of {service} in the store")

        run(JOB.format(name="early", script="echo before the collector"))
        settings = f"LOG_URL=https://{store.address}/ LOG_USER=shop LOG_PASSWORD='pa$s word'"
        run(f"cd /srv/logs; {settings} swarmctl stack deploy logs")
        [entry] = wait_for("early", "before the collector")
        assert (entry["node"], entry["stream"]) == ("n1", "stdout")

        run(JOB.format(name="short", script='echo "\\$HOST \\"ü\\"" >&2'))
        [entry] = wait_for("short", '$HOST "ü"')
        assert entry["stream"] == "stderr"

        # The store stays away for longer than a limited socket lets a connection be idle.
        store.shell("kill -9 $(cat /srv/pid)")
        run(JOB.format(name="unheard", script="seq 200000; sleep 30"))
        # This task starts and leaves the cluster while the collector reads nothing.
        run(f"swarmctl service create -d --name brief --replicas 2 -e S={{{{.Task.Slot}}}} {BRIEF}")
        until(lambda: "slot 2" in run("swarmctl service logs brief"), saying="the second replica")
        run("swarmctl service scale brief=1")
        store.machine.shell(START_STORE)
        assert len(wait_for("brief", "slot 2")) == 2
        numbers = [int(entry["message"]) for entry in wait_for("unheard", "200000")]
        assert numbers == [*range(1, 200001)]
        assert len(wait_for("early", "before the collector")) == 1
