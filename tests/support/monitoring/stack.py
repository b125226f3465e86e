"""Deploys the add-on monitoring without a registry, and asks its Prometheus.

The stack's images are replaced with images of the same names that run Debian's programs. Debian has
no Grafana, so that container only opens its port.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPResponse
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import yaml

from deploy.demo.images import write_image
from tests.support.needs import find_program
from tests.support.networks.callers import Caller
from tests.support.networks.lab import Lab
from tests.support.paths import ROOT
from tests.support.waiting import WAIT_S, until

FOLDER = ROOT / "deploy" / "monitoring"
DASHBOARD = json.loads((FOLDER / "grafana-swarm.json").read_text())
ALERTMANAGER_IMAGE = "alertmanager:1"
GRAFANA_PASSWORD = "not-admin"
PROGRAMS = ("prometheus", "prometheus-alertmanager", "prometheus-node-exporter")

_ENTRYPOINT_BY_SERVICE = {
    "prometheus": ["/usr/bin/prometheus"],
    # The test machines' root is an overlay, which node-exporter leaves out by default.
    "node-exporter": [
        "/usr/bin/prometheus-node-exporter",
        "--collector.filesystem.fs-types-exclude=^$",
    ],
    "grafana": ["/usr/bin/busybox", "httpd", "-f", "-p", "3000"],
}


def http_get(caller: Caller, port: int, path: str) -> bytes:
    """Return the body of a page on the caller's own loopback address. Raise OSError on failure."""
    with caller.connect("127.0.0.1", port, timeout_s=WAIT_S) as connection:
        connection.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
        with HTTPResponse(connection) as response:
            response.begin()
            body = response.read()
    if response.status != 200:
        raise OSError(f"{path}: {response.status} {body!r}")
    return body


def until_answered(condition: Callable[[], object], saying: str) -> None:
    """Wait until the condition holds, also if its server doesn't answer yet."""

    def holds() -> object:
        with suppress(OSError):
            return condition()

    until(holds, WAIT_S, saying)


@dataclass(frozen=True)
class Prometheus:
    """The Prometheus of one manager, at the port that the stack publishes there."""

    manager: Caller

    def query(self, expression: str) -> list[Any]:
        return self._call(f"query?{urlencode({'query': expression})}")["result"]

    def wait_for(self, expression: str) -> None:
        try:
            until_answered(lambda: self.query(expression), f"{expression} has data")
        except AssertionError as error:
            for target in self._call("targets")["activeTargets"]:
                error.add_note(f"{target['labels']}: {target['health']} {target['lastError']}")
            raise

    def is_firing(self, alert: str, **labels: str) -> bool:
        wanted = {"alertname": alert, **labels}.items()
        alerts = self._call("alerts")["alerts"]
        return any(one["state"] == "firing" and wanted <= one["labels"].items() for one in alerts)

    def wait_for_alert(self, alert: str, **labels: str) -> None:
        until(lambda: self.is_firing(alert, **labels), WAIT_S, f"{alert} fires")

    def wait_until_resolved(self, *alerts: str, **labels: str) -> None:
        def are_resolved() -> bool:
            return not any(self.is_firing(alert, **labels) for alert in alerts)

        until(are_resolved, WAIT_S, f"{alerts} are resolved")

    def has_alertmanager(self) -> bool:
        return bool(self._call("alertmanagers")["activeAlertmanagers"])

    def _call(self, path: str) -> Any:
        return json.loads(http_get(self.manager, 9090, f"/api/v1/{path}"))["data"]


def load_images(lab: Lab, scratch: Path) -> None:
    for name, service in yaml.safe_load((FOLDER / "stack.yml").read_text())["services"].items():
        _load_image(lab, scratch, service["image"], _ENTRYPOINT_BY_SERVICE[name])


def deploy_stack(lab: Lab, scratch: Path) -> None:
    """Export the add-on, and deploy it with shorter times in its alerts."""
    load_images(lab, scratch)
    alertmanager = ["/usr/bin/prometheus-alertmanager", "--storage.path=/tmp"]
    _load_image(lab, scratch, ALERTMANAGER_IMAGE, alertmanager)
    lab.swarmctl(f"addon export monitoring {scratch}")
    copy = scratch / "deploy/monitoring"
    (copy / "alerts.yml").write_text(_shorten_times((copy / "alerts.yml").read_text()))
    (copy / "password").write_text(GRAFANA_PASSWORD)
    lab.swarmctl(f"secret create grafana-password {copy}/password")
    lab.swarmctl(f"stack deploy -d -c {copy}/stack.yml monitoring")


def _shorten_times(rules: str) -> str:
    """Make alerts fire and resolve at the next evaluation. alerts_test.yml tests the real times."""
    rules = re.sub(r"(?m)^ +(keep_firing_)?for: .*\n", "", rules)
    return rules.replace("[2m]", "[15s]").replace("[10m]", "[30s]").replace("[15m:", "[1m:")


def _load_image(lab: Lab, scratch: Path, reference: str, entrypoint: list[str]) -> None:
    """Load an image with this machine's program. Like the real ones, it isn't root."""
    program = find_program(Path(entrypoint[0]).name)
    config = {"Entrypoint": entrypoint, "User": "65534:65534"}
    write_image(scratch / "image.tar", reference, [program], {}, config, writable=["prometheus"])
    lab.swarmctl(f"image load <{scratch}/image.tar")
