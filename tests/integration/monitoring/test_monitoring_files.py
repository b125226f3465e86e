"""Checks of the files in deploy/monitoring that need no cluster."""

from __future__ import annotations

import json
import re
import subprocess
from itertools import combinations, product

import pytest
import yaml

from tests.support.monitoring.stack import DASHBOARD, FOLDER
from tests.support.needs import require
from tests.support.paths import ROOT

RULES = [
    rule
    for group in yaml.safe_load((FOLDER / "alerts.yml").read_text())["groups"]
    for rule in group["rules"]
]


@pytest.mark.parametrize("command", ["check config prometheus.yml", "test rules alerts_test.yml"])
def test_promtool_accepts_the_files(command: str) -> None:
    require("promtool")
    subprocess.run(["promtool", *command.split()], cwd=FOLDER, check=True)


def test_each_alert_has_a_test_and_a_runbook() -> None:
    tests = yaml.safe_load((FOLDER / "alerts_test.yml").read_text())["tests"]
    fired = {c["alertname"] for test in tests for c in test["alert_rule_test"] if c["exp_alerts"]}
    assert fired == {rule["alert"] for rule in RULES}
    for rule in RULES:
        page, _, anchor = rule["annotations"]["runbook_url"].partition("#")
        assert anchor == rule["alert"].lower()
        assert f"\n### {rule['alert']}\n" in (ROOT / page).read_text()


def test_alerts_and_dashboard_use_only_known_metrics() -> None:
    queries = [rule["expr"] for rule in RULES]
    queries += [t["expr"] for panel in DASHBOARD["panels"] for t in panel.get("targets", ())]
    used = set(re.findall(r"\b(?:swarm_|container_(?!label))\w+", " ".join(queries)))
    known = re.findall(r"(?m)^\| `(\w+)`", (ROOT / "docs/reference/metrics.md").read_text())
    assert {name.removesuffix("_bucket") for name in used} <= set(known)


def test_dashboard_panels_are_complete_and_do_not_overlap() -> None:
    panels = DASHBOARD["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    covered: list[set[tuple[int, int]]] = []
    for panel in panels:
        x, y, width, height = (panel["gridPos"][key] for key in "xywh")
        assert x + width <= 24, "Grafana's grid has 24 columns"
        covered.append(set(product(range(x, x + width), range(y, y + height))))
        if panel["type"] != "row":
            assert panel["type"] in ("stat", "timeseries")
            assert panel["datasource"] == {"type": "prometheus", "uid": "${datasource}"}
            assert len({target["refId"] for target in panel["targets"]}) == len(panel["targets"])
    assert not any(one & other for one, other in combinations(covered, 2))


def test_dashboard_uses_exactly_its_variables() -> None:
    used = set(re.findall(r"\$\{?([a-z]\w*)", json.dumps(DASHBOARD)))
    assert used == {variable["name"] for variable in DASHBOARD["templating"]["list"]}
