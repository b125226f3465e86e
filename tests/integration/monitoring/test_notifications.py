"""A real manager sends its messages to a real webhook."""

import pytest

from swarm import api
from swarm.client import Client, SwarmError
from swarm.manager.alerts.sender import hide_url
from tests.support.loopback.cluster import Cluster
from tests.support.loopback.webhook import SECRET, serve_webhook
from tests.support.waiting import until


def test_paused_update_reaches_a_webhook(cluster: Cluster, sdk: Client) -> None:
    with serve_webhook() as webhook:
        webhook.add_channel(cluster)
        cluster.do("service", "create", "--name", "web", "--update-monitor", "1s", "swarm/demo")
        assert cluster.run("service", "update", "--entrypoint", "false", "web").returncode == 1
        with pytest.raises(SwarmError, match="doesn't understand this URL"):
            sdk.channels.create("other", f"https://example.com/{SECRET}")
        until(lambda: sdk.channels.get("ops").notices, saying="the message is stored as sent")
        (message,) = webhook.messages
        assert message.startswith("Service web: Status of the last update: update paused")
        assert message in cluster.do("explain", "cluster")
    failed = cluster.run("notify", "test", "ops")
    assert (failed.returncode, "Connection error" in failed.stderr) == (1, True)
    watched = next(sdk.cluster.watch(api.WatchRequest(tables=[api.TABLE_CHANNEL])))
    assert SECRET not in f"{failed.stderr}{watched}{sdk.channels.list()}"


def test_error_hides_every_part_of_the_url() -> None:
    url = "mailtos://anna:p%40ss%20word@Mail.example.com/T0KEN?to=ops@example.com"
    said = hide_url("login of anna with p@ss word at mail.example.com/T0KEN failed", url)
    assert said == "login of *** with *** at ***/*** failed"
