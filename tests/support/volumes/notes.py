"""The stack `shop` with the application in notes_app.py, on a lab's machines."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from tests.support.networks.lab import STATE, Lab, Node
from tests.support.volumes.failovers import place_customers, prepare_shop
from tests.support.waiting import until

APP = Path(__file__).with_name("notes_app.py")
_OFTEN = {"interval": "1s", "retries": 300}


class Notes:
    """`programs` are further programs of PostgreSQL for its image."""

    def __init__(self, lab: Lab, *programs: str) -> None:
        self.lab, self._customers = lab, place_customers(lab)
        self.project = project = prepare_shop(lab, *programs)
        project["configs"]["app"]["file"] = str(APP)
        services = project["services"]
        services["db"]["healthcheck"] = {"test": "pg_isready -q -h 127.0.0.1", **_OFTEN}
        web = services["web"]
        services["migrate"] = {**web, "command": f"{web['command']} migrate", "ports": []}
        services["migrate"]["depends_on"] = {"db": {"condition": "service_healthy"}}
        web["depends_on"] = services["migrate"]["depends_on"] | {
            "migrate": {"condition": "service_completed_successfully"}
        }
        web["healthcheck"] = {"test": "/bin/busybox wget -qO- 127.0.0.1:8000/", **_OFTEN}

    def write_project(self, schema: int, **environment: object) -> Path:
        values = {"PGHOST": "db", "PGUSER": "shop", "SCHEMA": schema, **environment}
        for name in ("web", "migrate"):
            self.project["services"][name]["environment"] = [f"{k}={v}" for k, v in values.items()]
        (file := self.lab.outside.path(f"{STATE}/compose.yaml")).write_text(
            json.dumps(self.project)
        )
        return file

    def deploy(self, schema: int, stack: str = "shop", flags: str = "", **environment) -> str:
        file = self.write_project(schema, **environment)
        return self.lab.swarmctl(f"stack deploy {flags} -c {file} {stack} 2>&1")

    def ask(self, line: str = "GET /", node: Node | None = None) -> Any:
        request = self._customers.request
        return until(lambda: request(node or self.lab.nodes[0], line), saying=f"{line} is answered")


def with_notes(*names: str) -> dict[str, Any]:
    """Return the front page of the first schema."""
    return {"schema": 1, "rows": [f"body of {name}" for name in names], "files": list(names)}
