"""Every place that reports on a release says the same about a broken one."""

import json

from playwright.sync_api import expect

from tests.support.dashboard.browser import summary_of
from tests.support.loopback.cluster import on_oci

pytestmark = on_oci

REASON = "its command ended with exit code 0"


def test_rollback_skips_release_whose_worker_exits(page, cluster, tmp_path):
    def deploy(**command_by_service: str):
        common = {
            "image": "swarm/demo",
            "init": True,
            "deploy": {"restart_policy": {"delay": "1s"}},
        }
        services = {
            name: common | {"command": ["sh", "-c", command]}
            for name, command in command_by_service.items()
        }
        file = tmp_path / "compose.yaml"
        file.write_text(json.dumps({"services": services}))
        return cluster.run("stack", "deploy", "-c", str(file), "shop")

    def results() -> list[str]:
        rows = cluster.rows("stack", "history", "shop")
        return [row["Result"].partition(":")[0] for row in reversed(rows)]

    assert deploy(web="sleep 999").returncode == 0
    broken = deploy(web="sleep 999", worker="sleep 1; exit 0")
    assert broken.returncode == 1
    assert f"shop_worker keeps failing: {REASON}" in broken.stderr
    assert results() == ["succeeded", "failed"]
    assert REASON in cluster.do("explain", "cluster")
    assert "shop_worker.1 failed" in cluster.do("explain", "service", "shop_worker")
    expect(page.get_by_role("region", name="Needs attention")).to_contain_text(REASON)
    page.goto("/services/shop_worker")
    expect(summary_of(page)).to_contain_text(REASON)
    page.goto("/stacks/shop")
    releases = page.get_by_role("list", name="Releases")
    expect(releases).to_contain_text("Release 2 failed")
    page.screenshot(path=tmp_path / "broken.png", full_page=True)

    assert deploy(web="exit 3", worker="sleep 1; exit 0").returncode == 1
    cluster.do("stack", "rollback", "shop")
    assert results() == ["succeeded", "failed", "failed", "succeeded"]
    expect(releases).to_contain_text("Release 4 succeeded a rollback to release 1")
    assert "shop_" not in cluster.do("explain", "cluster")


def test_compose_up_wait_fails_if_a_task_ends_on_trial(cluster, tmp_path):
    file = tmp_path / "compose.yaml"
    file.write_text("services: {web: {image: swarm/demo, command: sh -c 'sleep 2; exit 3'}}")
    done = cluster.run("compose", "-p", "blog", "-f", str(file), "up", "--wait")
    assert done.returncode == 1
    assert "blog_web keeps failing: task: non-zero exit (3)" in done.stderr
    assert "failed: blog_web failed" in cluster.do("stack", "history", "blog")
