"""Daily commands and calls, on a cluster with 5 services and with 100.

Only one service has a task, so that no container starts or stops during a measurement.
"""

from __future__ import annotations

from benchmarks.suite.comparison import API, DASHBOARD, SDK, Comparison, Work
from benchmarks.suite.inputs import BASE
from benchmarks.suite.systems import DOCKER, SWARMCTL, System

_DEPLOY = "$CLI stack deploy --detach --resolve-image never -c shop.yaml"
# The two programs make different specs of one file, so each deploys a stack of its own.
_DEPLOY_OWN = f'{_DEPLOY} "$(basename $CLI)"'
# Each command must print the word after it.
_LISTS = {
    "service ls": "web",
    "stack services shop": "shop_s4",
    "stack ls": "shop",
    "stack config -c shop.yaml": "s4",
}
_OTHER_READS = {
    "service ps web": "Running",
    "service inspect web": BASE,
    "node ls": "Leader",
    "image ls": "base",
    "network ls": "shop_default",
    "volume ls": "DRIVER",
    "info": "Managers",
}
_CREATE = f"$CLI service create -d --no-resolve-image --replicas 0 --name idle {BASE}"
_HAVE_IDLE = f"docker service inspect idle || {_CREATE}"
# Each change has a script that prepares it.
_CHANGES = {
    "service create": (_CREATE, "docker service rm idle || true"),
    "service update": ("$CLI service update -d --env-add A=$$ idle", _HAVE_IDLE),
    "service scale": ("$CLI service scale -d idle=0", _HAVE_IDLE),
    "service rm": ("$CLI service rm idle", _HAVE_IDLE),
    "secret create": ("echo $$ | $CLI secret create key -", "docker secret rm key || true"),
    "network create": ("$CLI network create -d overlay net", "docker network rm net || true"),
}


def measure(comparison: Comparison) -> None:
    comparison, inputs = comparison.on_first_runtime(), comparison.inputs
    comparison.load_base()
    comparison.run_everywhere(f"$CLI service create -d --name web {BASE} sleep 9999")
    for count in (5, 100):
        services = {f"s{number}": inputs.make_service(0) for number in range(count)}
        inputs.write_project("shop.yaml", services=services)
        comparison.run_everywhere(f"{_DEPLOY} shop")
        if count == 5:
            _measure_single_objects(comparison)
        _measure_stack(comparison, count)


def _measure_single_objects(comparison: Comparison) -> None:
    for command, expected in _OTHER_READS.items():
        comparison.time_command(command.removesuffix(" web"), f"$CLI {command}", expected)
    for what, (script, before) in _CHANGES.items():
        comparison.time_command(what, script, before=before)
    works: dict[str, Work] = {
        SDK: lambda system: system.client.services.get("web").service.name,
        API: lambda system: system.api.call("GET", "/services/web")["Spec"]["Name"],
    }
    comparison.time_calls("reading a service", works, "web")


def _measure_stack(comparison: Comparison, count: int) -> None:
    for command, expected in _LISTS.items():
        what = " ".join(command.split()[:2])
        comparison.time_command(f"{what}, {count} services", f"$CLI {command}", expected)
    works = {SDK: _list_with_sdk, API: _list_with_api, DASHBOARD: _list_with_dashboard}
    comparison.time_calls(f"listing {count} services", works, count + 1)
    stacks = [(system, one) for _, system, one in comparison.list_ways([SWARMCTL, DOCKER], DOCKER)]
    for system, program in stacks:
        system.run(_DEPLOY_OWN, program)
    comparison.time_command(f"unchanged stack deploy, {count} services", _DEPLOY_OWN)
    for system, program in stacks:
        system.run('$CLI stack rm "$(basename $CLI)"', program)


def _list_with_sdk(system: System) -> int:
    return len(system.client.services.list())


def _list_with_api(system: System) -> int:
    return len(system.api.call("GET", "/services?status=1"))


def _list_with_dashboard(system: System) -> int:
    for answer in system.tab.call("Watch"):
        if answer["tables"].get("cluster", {}).get("isListed"):
            return len(answer["tables"]["service"])
    return 0
