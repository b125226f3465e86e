"""A stack with a volume on three managers: releases, backups, restores, rollbacks and previews.

Docker has none of these for data. Its user stops the service, and runs `tar` in a container, as
Docker's manual suggests. That archive is neither compressed nor encrypted, and stays on its node.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from benchmarks.suite.comparison import Comparison
from benchmarks.suite.inputs import BASE
from benchmarks.suite.systems import System

_DEPLOY = "$CLI stack deploy --detach=false --resolve-image never -c data.yaml"
_TAR = f"docker run --rm -v {{}}_data:/data -v archives:/archives {BASE} sh -c '{{}}; sync'"
_PACK = _TAR.format("${STACK}", "tar cf /archives/data.tar /data")
_UNPACK = "rm -rf /data/*; tar xf /archives/data.tar"
_STOP, _START = "docker service scale -d ${STACK}_db=0", "docker service scale ${STACK}_db=1"
_RESTORE = f"{_STOP}; {_TAR.format('${STACK}', _UNPACK)}; {_START}"
# Each row has our script and Docker's. A release changes a variable.
_SCRIPTS = {
    "release": (f"{_DEPLOY} $STACK", f"{_DEPLOY} $STACK"),
    "rollback with data": ("$CLI stack rollback --with-data --force $STACK", _RESTORE),
    "first backup": ("$CLI backup create $STACK", _PACK),
    "later backup": ("$CLI backup create $STACK", _PACK),
    "restore": ("$CLI backup restore --force $STACK", _RESTORE),
    "preview": (
        f"{_DEPLOY} --data-from $STACK pr$STACK",
        f"{_PACK}; {_TAR.format('pr${STACK}', _UNPACK)}; {_DEPLOY} pr$STACK",
    ),
}


def measure(comparison: Comparison) -> None:
    comparison.load_base()
    peer, ours = comparison.systems
    (comparison.inputs.folder / "password").write_text(2 * comparison.inputs.make_word())
    ours.run("$CLI backup target add --password-file password far node:n3")
    for megabytes in (10, 500):
        stack = comparison.inputs.make_word()
        count = comparison.inputs.write_tree(stack, megabytes)
        _write_project(comparison)
        for system in comparison.systems:
            system.run(f"{_DEPLOY} {stack}; docker cp {stack} {_container_of(stack)}:/data")
        peer.run(f"STACK={stack}; {_PACK}")
        _write_project(comparison)
        for what, scripts in _SCRIPTS.items():
            work = partial(_run_script, stack, scripts)
            replace(comparison, rounds=1).time_systems(f"{what}, {megabytes} MB", work)
        for name in (stack, f"pr{stack}"):
            files = f"docker exec {_container_of(name)} find /data -type f | wc -l"
            comparison.run_everywhere(f"test $({files}) = {count}; $CLI stack rm {name}")


def _container_of(stack: str) -> str:
    return f"$(docker ps -q -f name=^{stack}_db)"


def _write_project(comparison: Comparison) -> None:
    db = comparison.inputs.make_service(1, volumes=["data:/data"])
    db["deploy"] = {
        "endpoint_mode": "dnsrr",
        "labels": {"swarm.snapshots": "true"},
        "placement": {"constraints": ["node.hostname==n1"]},
    }
    comparison.inputs.write_project("data.yaml", services={"db": db}, volumes={"data": {}})


def _run_script(stack: str, scripts: tuple[str, str], system: System) -> None:
    system.run(f"STACK={stack}; {scripts[system.is_peer]}")
