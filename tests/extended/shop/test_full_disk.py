"""A release of examples/shop succeeds although one node has a full disk."""

from tests.support.networks.lab import IMAGE, IMAGE_MOUNT, STATE, Node, start_lab
from tests.support.volumes.shop import SHOP_MARKS, ShopInLab
from tests.support.waiting import until

pytestmark = SHOP_MARKS


def test_release_of_the_shop_avoids_a_full_disk() -> None:
    def start_node(node: Node, runtime: str) -> None:
        if node.name == "n3":
            node.shell(f"mkdir {STATE}/node && mount -t tmpfs -o size=100m tmpfs {STATE}/node")
        node.start_swarmd(runtime)

    with start_lab("oci", managers=1, workers=2, start_node=start_node) as lab:
        fill = "--entrypoint sh --mount src=junk,dst=/v --constraint node.hostname==n3"
        script = "'busybox cat /dev/zero >/v/zeros; busybox sleep 1d'"
        lab.swarmctl(f"service create -d --name fill {fill} {IMAGE_MOUNT} {IMAGE} -c {script}")
        until(lambda: "disk" in lab.swarmctl("node ls 2>&1").lower(), saying="n3's disk is full")
        shop = ShopInLab(lab)
        shop.deploy()
        with shop.ordering():
            shop.check_orders()
            anywhere = "--constraint-rm 'node.role == manager' --replicas 3 --force"
            lab.swarmctl("service update -q --label-rm swarm.canary shop_web")
            lab.swarmctl(f"service update -q {anywhere} shop_web")
            shop.check_orders()
        assert {task.node.name for task in lab.wait_for_tasks("shop_web", 3)} == {"n1", "n2"}
        assert "junk" in lab.swarmctl("system df -v")
        lab.swarmctl("service rm fill")
        until(lambda: "junk on n3" in lab.swarmctl("volume prune -af"))
