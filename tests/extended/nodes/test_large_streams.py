"""No process holds a stream in its memory, and a new version of an image costs its new layers."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from tests.support.docker.registry import start_registry_on
from tests.support.images.large import write_large_image
from tests.support.needs import require
from tests.support.networks.lab import STATE, Lab, Node, start_lab

_MEGABYTES = 1000 if os.environ.get("SWARM_TEST_FULL_SIZE") else 300
_BYTES = _MEGABYTES * 10**6
# Our largest process needs about 100 MB at rest, and a manager buffers up to 64 MiB of a log.
_PEAK_MB_MAX = 250
# The reader starts late, so that the sender could run ahead.
_COUNT = "sh -c 'sleep 5; wc -c'"
_ZEROS = f"head -c {_BYTES} /dev/zero"
_LINES = f"sh -c 'yes $(seq 300) | head -c {_BYTES}'"
# Each command prints the number of bytes that have arrived.
_STREAMS = (
    f"$CLI load -i large.tar >&2; $CLI save large:1 | {_COUNT}",
    f"{_ZEROS} | $CLI exec -i box {_COUNT}",
    f"$CLI exec box {_ZEROS} | {_COUNT}",
    f"{_LINES} | $CLI run -i --rm large:1 cat | {_COUNT}",
    "$CLI cp large.tar box:/tmp; $CLI cp box:/tmp/large.tar copy; wc -c <copy; rm copy",
    f"$CLI cp box:/lib - | {_COUNT}",
    f"$CLI service logs --raw talker | {_COUNT}",
)


def read_peaks_mb(lab: Lab) -> dict[str, int]:
    """Return the peak memory of each Python process on the nodes, by its command."""
    peaks: dict[str, int] = {}
    for node in lab.nodes:
        for process in node.find_processes("python"):
            with suppress(OSError, IndexError):  # The process has just ended.
                name = f"{node.name} {process.name} {(process / 'cmdline').read_text()}"
                peak_kb = re.findall(r"VmHWM:\s+(\d+)", (process / "status").read_text())[0]
                peaks[name] = int(peak_kb) // 1000
    return peaks


def run(lab: Lab, script: str, cli: str = "swarmctl") -> str:
    """Run a script on the manager, and check the memory of all processes while it runs."""
    setup = f"cd {STATE}; PATH={Path(sys.executable).parent}:$PATH CLI={cli}"
    setup += "; export DOCKER_HOST=unix:///run/swarm/docker.sock"
    command = lab.nodes[0].machine.command("bash", "-eo", "pipefail", "-c", f"{setup}; {script}")
    output, peaks = "", dict[str, int]()
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        while process.returncode is None:
            with suppress(subprocess.TimeoutExpired):
                output, _ = process.communicate(timeout=0.2)
            peaks |= read_peaks_mb(lab)
    assert process.returncode == 0, f"{cli}: {script}"
    assert not {name: peak for name, peak in peaks.items() if peak > _PEAK_MB_MAX}, script
    return output


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("runtime", ["oci", "docker"])
def test_large_streams_need_little_memory(runtime: str) -> None:
    require("docker", "skopeo")
    settings = "SWARMD_INSECURE_REGISTRY=10.77.0.0/24 SWARMD_REGISTRY_ADDR=0.0.0.0"
    start_node = partial(Node.start_swarmd, prefix=f"env {settings}")
    with start_lab(runtime, managers=1, workers=1, start_node=start_node) as lab:
        write_large_image(lab.nodes[0].path(f"{STATE}/large.tar"), "large:1", _MEGABYTES)
        use_own_registry(lab)
        run(lab, "swarmctl load -i large.tar; swarmctl node update --availability pause n1")
        run(lab, "swarmctl run -d --name box large:1 sleep 9999")
        flags = "--mode replicated-job --log-driver json-file --log-opt max-size=2g"
        run(lab, f"swarmctl service create --name talker {flags} large:1 {_LINES}")
        for cli in ("swarmctl", "docker"):
            for script in _STREAMS:
                assert int(run(lab, script, cli)) >= _BYTES, f"{cli}: {script}"
        send_new_version(lab)


def use_own_registry(lab: Lab) -> None:
    run(lab, "swarmctl registry trust | sh; swarmctl user create ci --role admin >token")
    address = run(lab, "swarmctl registry address").split()[0]
    run(lab, f"skopeo login -u ci --password-stdin {address} <token")
    run(lab, f"skopeo copy docker-archive:large.tar docker://{address}/pushed:1")
    run(lab, f"skopeo copy docker://{address}/pushed:1 dir:pulled")


def send_new_version(lab: Lab) -> None:
    """Check that neither another registry nor the worker gets the large layer a second time."""
    manager, worker = lab.nodes
    name = f"{start_registry_on(lab.outside)}/large"
    # This base has a compressed layer, as any image from a registry has.
    run(lab, f"swarmctl tag pushed:1 {name}:1; swarmctl push {name}:1")
    run(lab, f"swarmctl run --name old {name}:1 true")
    run(lab, r"mkdir app; printf 'FROM pushed:1\nCOPY Dockerfile /\n' >app/Dockerfile")
    list_unpacked = f"find {STATE} -xdev -path '*/lib/0/0' -printf '%p %C@\n' | sort"
    sent, unpacked = manager.count_sent_bytes(), worker.shell(list_unpacked)
    run(lab, f"swarmctl build -t {name}:2 app; swarmctl push {name}:2")
    run(lab, f"swarmctl run --name new {name}:2 cat /Dockerfile")
    assert manager.count_sent_bytes() - sent < _BYTES / 100
    assert unpacked
    assert worker.shell(list_unpacked) == unpacked
