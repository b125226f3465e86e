"""Debian's unstable release, with all its AppArmor profiles enforced, as Ubuntu does it.

The manager uses runc, and the worker Docker. No test may leave a denial in the kernel's log.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Generator
from functools import partial
from pathlib import Path

import pytest

from tests.support.https.images import load_images
from tests.support.https.own_certificates import ROOT, issue
from tests.support.vms.vagrant import USE_DOCKER, Machine, eventually, run_machines

DOMAIN = "shop.example.com"
ENFORCE = """
cd /usr/share/apparmor/extra-profiles
cp bwrap-userns-restrict unshare-userns-restrict curl tar /etc/apparmor.d
cd /etc/apparmor.d
sed -i -E 's/flags=\\(complain\\)//; s/\\(complain,/(/' $(find . -maxdepth 1 -type f)
apparmor_parser --replace .
sysctl kernel.printk_ratelimit=0
"""
PROFILE = "cat /proc/self/attr/apparmor/current"
MOUNT = "mount -t tmpfs none /tmp 2>/dev/null"
# Like PostgreSQL's, this folder belongs to the user 999 and has the mode 700.
DATABASE = "sh -c 'chown 999:999 /data; chmod 700 /data; exec demo'"
# This program asks the 32-bit call socketcall for sockets of AF_INET, AF_ALG and AF_VSOCK.
SOCKETCALL = r"""
#include <stdio.h>
int words[3][3] = {{2, 1, 0}, {38, 5, 0}, {40, 1, 0}};
int main(void) {
    for (int i = 0, result; i < 3; i++) {
        asm volatile("int $0x80" : "=a"(result) : "a"(102), "b"(1), "c"(words[i])
                     : "memory", "r8", "r9", "r10", "r11");
        puts(result >= 0 ? "open" : result == -13 ? "denied" : "failed");
    }
}
"""


@pytest.fixture(scope="session")
def machines() -> Generator[list[Machine]]:
    with run_machines("vm_apparmor", managers=1, workers=1, release="sid") as machines:
        machines[1].run(USE_DOCKER)
        for machine in machines:
            machine.run(ENFORCE)
            loaded = machine.run("cat /sys/kernel/security/apparmor/profiles").splitlines()
            assert {"bwrap (enforce)", "unshare (enforce)", "wg (enforce)"} <= set(loaded)
        nodes = "swarmctl node ls --format '{{.Status}}'"
        eventually(lambda: machines[0].run(nodes) == "Ready\nReady", "both nodes are ready")
        yield machines


@pytest.fixture
def manager(machines: list[Machine]) -> Generator[Machine]:
    manager = machines[0]
    manager.run("swarmctl service ls -q | xargs -r swarmctl service rm")
    for machine in machines:
        machine.run("dmesg --clear")
    yield manager
    assert [take_denials(machine) for machine in machines] == [[], []]


@pytest.fixture
def worker(machines: list[Machine]) -> Machine:
    return machines[1]


def take_denials(machine: Machine) -> list[str]:
    return re.findall(r'apparmor="DENIED".*', machine.run("dmesg --read-clear"))


def run_in(manager: Machine, service: str, script: str) -> str:
    return manager.run(f"swarmctl exec {service} sh -c '{script}' 2>&1")


def test_check_is_content(manager: Machine, worker: Machine) -> None:
    for node in (manager, worker):
        report = node.run("swarmd --config /etc/swarm/swarmd.toml check")
        assert "ok       AppArmor" in report
        # An emulated machine has a slow disk, and no time server.
        assert set(re.findall(r"(?m)^warning +(\S+)", report)) <= {"clock", "disk"}


def test_container_has_only_our_profile(manager: Machine) -> None:
    """The machine has a profile for /usr/bin/wg, which can't read /etc/hostname."""
    manager.run("aa-remove-unknown")  # The agent must load its profiles again.
    manager.create_service("box", manager, "--hostname box --cap-add SYS_ADMIN")
    wg = "mkdir -p /usr/bin; cp /bin/busybox /usr/bin/wg; exec -a cat /usr/bin/wg /etc/hostname"
    output = run_in(manager, "box", f"{PROFILE}; {MOUNT} || echo refused; {wg}")
    assert output.splitlines() == ["swarm-container (enforce)", "refused", "box"]


def test_socketcall_opens_no_crypto_socket_or_vsock(manager: Machine, tmp_path: Path) -> None:
    gcc = ["gcc", "-static", "-xc", "-", "-o", tmp_path / "probe"]
    subprocess.run(gcc, input=SOCKETCALL, text=True, check=True)
    manager.run("cat >/opt/probe; chmod +x /opt/probe", (tmp_path / "probe").read_bytes())
    manager.create_service("box", manager, "--mount type=bind,src=/opt/probe,dst=/probe,ro")
    assert run_in(manager, "box", "/probe").split() == ["open", "denied", "denied"]


def test_unconfined_container_can_mount(manager: Machine) -> None:
    manager.create_service("box", manager, "--cap-add SYS_ADMIN --security-opt apparmor=unconfined")
    run_in(manager, "box", MOUNT)


def test_crun_without_new_privileges_allows_signals(manager: Machine) -> None:
    """With this option, crun adds its own profile to ours."""
    tasks = "ls /var/lib/swarm/worker/runtime/oci/tasks"
    eventually(lambda: not manager.run(tasks), "runc's containers are gone")
    runc = manager.run("command -v runc")
    try:
        manager.run(f"mv {runc} {runc}.off; systemctl restart swarmd")
        manager.create_service("box", manager, "-w /tmp --security-opt no-new-privileges")
        output = run_in(manager, "box", f"sleep 99 & readlink /proc/$!/cwd; kill $! && {PROFILE}")
        assert re.fullmatch(r"/tmp\n.*swarm-container.*", output)
        manager.run("swarmctl service rm box")
        eventually(lambda: not manager.run(tasks), "crun's containers are gone")
    finally:
        manager.run(f"mv {runc}.off {runc}; systemctl restart swarmd")


def test_build_step_has_the_containers_profile(manager: Machine) -> None:
    dockerfile = f"FROM scratch\nCOPY busybox /bin/sh\nRUN {PROFILE}\n"
    manager.run("mkdir -p app; cp /usr/bin/busybox app; cat >app/Dockerfile", dockerfile.encode())
    output = manager.run("swarmctl build --no-cache --progress plain -t built app 2>&1")
    assert "swarm-container (enforce)" in output


def test_database_is_restored_and_copied_to_its_standby(manager: Machine, worker: Machine) -> None:
    # Kept machines still have the targets of earlier runs.
    name = manager.run("echo db$$")
    manager.run(f"""echo a-long-password >password
        swarmctl backup target add --password-file password {name} node:{worker.name}""")
    labels = f"--label swarm.backup={name} --label swarm.snapshot.max-pause=1m"
    mount = f"--mount src={name},dst=/data"
    # The data begins on the manager, so the worker becomes its standby.
    manager.run(f"""swarmctl node update --availability pause {worker.name}
        swarmctl service create -q --name {name} {labels} {mount} swarm/demo {DATABASE}
        swarmctl node update --availability active {worker.name}""")

    def write(row: str) -> None:
        manager.run(f"swarmctl exec -u 999 {name} sh -c 'umask 77; echo {row} >/data/row'")

    write("before")
    manager.run(f"swarmctl backup create {name}")
    write("after")
    manager.run(f"swarmctl backup restore --force {name}")
    manager.await_output(f"swarmctl exec -u 999 {name} cat /data/row", "before")

    write("copied")
    copies = f"find /var/lib/swarm -user 999 -path '*/{name}/*' -name row"
    worker.await_output(f"{copies} | xargs -r cat", "copied")


def test_wireguard_joins_the_nodes(manager: Machine, worker: Machine) -> None:
    network = manager.run("swarmctl network create safe$$")
    manager.create_service("near", manager, f"--network {network}")
    manager.create_service("far", worker, f"--network {network}")
    manager.await_output("swarmctl exec near wget -qO- far:8000", f"node: {worker.name}")
    assert manager.run("swarmctl network doctor") == "No network faults found."


def test_https_reaches_a_task_on_the_other_node(manager: Machine, worker: Machine) -> None:
    load_images(lambda archive: manager.run("swarmctl image load", stdin=archive.read_bytes()))
    issued = issue(DOMAIN, ROOT, DOMAIN)
    manager.run("cat >shop.pem", stdin=(issued.pem + issued.key_pem()).encode())
    manager.run("swarmctl addon enable https --yes CERTIFICATE=shop.pem")
    # Traefik runs on the manager, which is now so busy that its routes may be minutes late.
    manager.create_service("shop", worker, f"--detach --domain {DOMAIN}:8000")
    authority = manager.host.folder / "authority.pem"
    authority.write_text(ROOT.pem)
    for entry in (manager, worker):
        curl = f"curl -fsS -m 20 --cacert {authority} --resolve {DOMAIN}:443:{entry.address}"
        fetch = partial(manager.host.run, *curl.split(), f"https://{DOMAIN}/", check=False)
        assert f"node: {worker.name}" in eventually(fetch, "the shop answers")
