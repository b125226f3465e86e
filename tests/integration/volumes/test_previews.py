"""A preview on a real node has production's data, can't reach production, and leaves nothing."""

from __future__ import annotations

import json

from swarm.client.operations.stacks.previews import find_source
from tests.support.needs import OCI, POOL, needs
from tests.support.networks.lab import IMAGE, OUTSIDE_NAME, STATE, start_lab
from tests.support.networks.power import boot_on_disk
from tests.support.waiting import until

pytestmark = needs(*OCI, *POOL)

WEB = {
    "image": IMAGE,
    "environment": {"TASK_ID": "web"},
    "ports": ["8080:80"],
    "stop_signal": "SIGKILL",
    "volumes": ["/usr:/usr:ro", "rows:/rows", "./uploads:/uploads"],
    "deploy": {"labels": {"swarm.snapshots": "true"}, "update_config": {"monitor": "1ms"}},
}


def test_preview_changes_only_its_clone() -> None:
    with start_lab(managers=1, workers=0, start_node=boot_on_disk) as lab:
        file = lab.outside.path(f"{STATE}/compose.yaml")

        def deploy(words: str, **keys: object) -> str:
            project = {"services": {"web": WEB | keys}, "volumes": {"rows": {"name": "rows"}}}
            file.write_text(json.dumps(project))
            return lab.swarmctl(f"stack deploy -c {file} {words} 2>&1")

        def add_row(service: str, row: str) -> list[str]:
            script = (
                f"echo {row} >>/rows/a; echo {row} >>/uploads/a; busybox cat /rows/a /uploads/a"
            )
            return lab.swarmctl(f"exec {service} sh -c '{script}'").split()

        deploy("shop")
        add_row("shop_web", "old")
        printed = deploy("--data-from shop pr-1")
        assert "The preview leaves out: port 8080." in printed
        assert "snapshot" not in printed
        assert add_row("pr-1_web", "test") == ["old", "test"] * 2
        assert add_row("shop_web", "new") == ["old", "new"] * 2

        (production,), (preview,) = (lab.wait_for_tasks(f"{n}_web", 1) for n in ("shop", "pr-1"))
        assert production.ask(lab.outside.address)
        assert lab.outside.ask(lab.nodes[0].address, 8080)
        assert preview.resolve("shop_web") == preview.resolve("web")
        assert preview.try_resolving(OUTSIDE_NAME) == []
        assert preview.try_asking(lab.nodes[0].address, 8080) is None
        for address in (lab.outside.address, *production.address_by_network.values()):
            assert preview.try_asking(address) is None

        deploy("pr-1", deploy=WEB["deploy"] | {"labels": {"swarm.preview.allow": "outbound"}})
        assert add_row("pr-1_web", "again") == ["old", "test", "again"] * 2
        (preview,) = lab.wait_for_tasks("pr-1_web", 1)
        assert preview.ask(OUTSIDE_NAME)
        assert preview.try_asking(production.address_by_network["shop_default"]) is None

        # Without its services, the stack is as an interrupted removal leaves it.
        lab.client.stacks.remove("pr-1")
        assert "Removing volume pr-1_rows" in lab.swarmctl("stack rm pr-1")
        assert {one.name for one in lab.client.volumes.list().volumes} == {"rows", "shop_uploads"}
        assert find_source(lab.client, "pr-1", []) == ""
        until(lambda: {one.owner.name for one in lab.client.volumes.list_generations()} == {"shop"})
        assert add_row("shop_web", "last") == ["old", "new", "last"] * 2
