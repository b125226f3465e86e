"""Tests for the OCI runtime configuration, user lookup and image references."""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Any

import pytest

from swarm import api
from swarm.model.images import reference as references
from swarm.worker.drivers.oci import seccomp
from swarm.worker.drivers.oci.bundle import resolv_conf
from swarm.worker.drivers.oci.container import (
    BindMount,
    HostSetup,
    capabilities_of,
    command_line,
    container_env,
    runtime_config,
)
from swarm.worker.drivers.oci.user import ContainerUser, resolve_user
from swarm.worker.runtime.driver import RuntimeRefused, TaskRun
from tests.support.agent.runtimes import make_run

ROOT = ContainerUser(0, 0, (), "/root")
NOBODY = ContainerUser(65534, 65534, (5,), "/")
PASSWD = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34:web:/srv:/bin/sh\nbroken line\n"
GROUP = "root:x:0:\nadm:x:4:web\nwww:x:34:web\nlog:x:9:root,web\n"


def run(**fields: Any) -> TaskRun:
    return make_run("task1234567890", "web.1.task1234567890", "nginx", **fields)


def config(task: TaskRun, user: ContainerUser = ROOT, **image: Any) -> dict[str, Any]:
    place = HostSetup("/r", "/swarm-x", "/run/netns/x", "host", [BindMount("/src", "/a/b")])
    return runtime_config(task, {"Cmd": ["serve"], **image}, user, place)


@pytest.mark.parametrize(
    ("command", "args", "entrypoint", "cmd", "argv"),
    [
        ((), (), None, ["c"], ["c"]),
        ((), (), ["e"], ["c"], ["e", "c"]),
        ((), ("a",), ["e"], ["c"], ["e", "a"]),
        ((), ("a",), None, ["c"], ["a"]),
        (("x",), (), ["e"], ["c"], ["x"]),
        (("x",), ("a",), ["e"], ["c"], ["x", "a"]),
    ],
)
def test_entrypoint_and_cmd_by_dockers_rules(
    command: tuple[str, ...],
    args: tuple[str, ...],
    entrypoint: list[str] | None,
    cmd: list[str],
    argv: list[str],
):
    task = run(command=command, args=args)
    assert command_line(task, {"Entrypoint": entrypoint, "Cmd": cmd}) == argv


def test_nothing_to_run_is_refused():
    for init in (False, True):
        with pytest.raises(RuntimeRefused) as refused:
            command_line(run(init=init), {})
        assert refused.value.field == "command"


def test_environment_is_layered_and_a_bare_name_unsets():
    env = container_env(
        run(env=("B=task", "C", "D=a=b")), {"Env": ["A=image", "B=image", "C=image"]}, "h", "/root"
    )
    assert env[1:] == ["HOSTNAME=h", "A=image", "B=task", "D=a=b", "HOME=/root"]
    assert env[0].startswith("PATH=")


def test_capabilities_of_root_and_of_others():
    held = config(run())["process"]["capabilities"]
    assert len(held["bounding"]) == 14
    assert held["effective"] == held["permitted"] == held["bounding"]
    assert not {"inheritable", "ambient"} & held.keys()
    assert config(run(), NOBODY)["process"]["capabilities"] == held


def test_primary_group_is_among_the_additional_groups():
    assert config(run())["process"]["user"] == {"uid": 0, "gid": 0, "additionalGids": [0]}
    assert config(run(), NOBODY)["process"]["user"]["additionalGids"] == [65534, 5]


def test_capabilities_added_and_dropped():
    only = config(run(capability_drop=("ALL",), capability_add=("cap_net_admin",)))["process"][
        "capabilities"
    ]
    assert only["bounding"] == ["CAP_NET_ADMIN"]
    most = config(run(capability_add=("ALL",), capability_drop=("SYS_TIME",)))["process"][
        "capabilities"
    ]
    assert "CAP_SYS_ADMIN" in most["bounding"]
    assert "CAP_SYS_TIME" not in most["bounding"]
    with pytest.raises(RuntimeRefused) as refused:
        config(run(capability_add=("NOPE",)))
    assert refused.value.field == "cap_add"


def test_no_capability_is_given_that_swarmd_lacks():
    # swarmd's systemd unit drops SYS_MODULE, which is bit 16.
    ours = capabilities_of("Name:\tpython\nCapPrm:\t000001fffffeffff\nCapEff:\t0\n")
    place = HostSetup("/r", "/swarm-x", "", "host", [], ours)

    def bounding(task: TaskRun) -> list[str]:
        made = runtime_config(task, {"Cmd": ["serve"]}, ROOT, place)
        return made["process"]["capabilities"]["bounding"]

    assert len(bounding(run(capability_add=("ALL",)))) == 40
    assert "CAP_SYS_MODULE" not in bounding(run(capability_add=("ALL",)))
    assert "CAP_CHECKPOINT_RESTORE" in bounding(run(capability_add=("ALL",)))
    with pytest.raises(RuntimeRefused, match="capability SYS_MODULE is not available"):
        bounding(run(capability_add=("SYS_MODULE",)))


def test_calls_are_denied_unless_their_capability_is_given():
    def allowed(*capabilities: str) -> set[str]:
        first, *_ = config(run(capability_add=capabilities))["linux"]["seccomp"]["syscalls"]
        return set(first["names"])

    assert not {"mount", "clone", "clone3", "clock_settime", "bpf"} & allowed()
    assert {"mount", "clone3", "bpf"} <= allowed("SYS_ADMIN")
    assert allowed("SYS_TIME", "BPF") >= {"clock_settime", "bpf"}
    assert not {"keyctl", "io_uring_setup", "socket"} & allowed("ALL")


def test_newer_calls_fail_with_enosys_under_crun():
    profile = seccomp.default_profile([], "/usr/bin/crun")
    assert profile["defaultErrnoRet"] == errno.ENOSYS
    assert "mount" in profile["syscalls"][-1]["names"]
    assert profile["syscalls"][-1]["errnoRet"] == errno.EPERM


@pytest.mark.parametrize(("asked", "limit"), [(0, 500), (9000, 9000), (-1, -1)])
def test_container_without_a_pids_limit_gets_the_default(asked: int, limit: int):
    host = HostSetup("/r", "/swarm-x", "", "host", [], default_pids_limit=500)
    task = run(resources=api.ResourceRequirements(pids_limit=asked))
    made = runtime_config(task, {"Cmd": ["serve"]}, ROOT, host)
    assert made["linux"]["resources"]["pids"] == {"limit": limit}


def test_non_root_user_can_ping_if_it_can_be_allowed():
    place = HostSetup("/r", "/swarm-x", "/run/netns/t1", "host", [], all_groups=True)
    made = runtime_config(run(sysctls={"a": "1"}), {"Cmd": ["serve"]}, ROOT, place)
    port = {"net.ipv4.ip_unprivileged_port_start": "0"}
    ping = {"net.ipv4.ping_group_range": "0 2147483647"}
    assert made["linux"]["sysctl"] == {**port, **ping, "a": "1"}
    assert config(run())["linux"]["sysctl"] == port


def test_programs_of_32_bits_are_not_killed(monkeypatch: pytest.MonkeyPatch):
    def architectures(machine: str) -> list[str]:
        monkeypatch.setattr("platform.machine", lambda: machine)
        return config(run())["linux"]["seccomp"]["architectures"]

    assert "SCMP_ARCH_X86" in architectures("x86_64")
    assert "SCMP_ARCH_ARM" in architectures("aarch64")
    assert architectures("s390x") == []


def test_limits():
    made = config(
        run(
            resources=api.ResourceRequirements(
                limits=api.Resources(nano_cpus=1_500_000_000, memory_bytes=7), pids_limit=9
            ),
            ulimits=(api.Ulimit(name="nofile", soft=5, hard=-1),),
        )
    )
    resources = made["linux"]["resources"]
    assert resources["cpu"] == {"quota": 150_000, "period": 100_000}
    assert resources["memory"] == {"limit": 7}
    assert resources["pids"] == {"limit": 9}
    assert made["process"]["rlimits"] == [{"type": "RLIMIT_NOFILE", "soft": 5, "hard": 2**64 - 1}]
    assert set(config(run())["linux"]["resources"]) == {"devices"}
    swapping = config(
        run(
            resources=api.ResourceRequirements(
                limits=api.Resources(memory_bytes=7), swap_bytes=-1, memory_swappiness=3
            )
        )
    )
    memory = swapping["linux"]["resources"]["memory"]
    assert memory == {"limit": 7, "swap": -1, "swappiness": 3}


def test_swap_is_limited_with_memory_if_supported():
    def memory(limits: api.ResourceRequirements, limits_swap: bool) -> dict[str, int]:
        place = HostSetup("/r", "/swarm-x", "", "host", [], limits_swap=limits_swap)
        made = runtime_config(run(resources=limits), {"Cmd": ["serve"]}, ROOT, place)
        return made["linux"]["resources"].get("memory", {})

    assert memory(api.ResourceRequirements(limits=api.Resources(memory_bytes=7)), True) == {
        "limit": 7,
        "swap": 14,
    }
    assert memory(api.ResourceRequirements(limits=api.Resources(memory_bytes=7)), False) == {
        "limit": 7
    }
    assert memory(
        api.ResourceRequirements(limits=api.Resources(memory_bytes=7), swap_bytes=0), True
    ) == {"limit": 7, "swap": 7}
    assert memory(api.ResourceRequirements(), True) == {}


def test_mounts_come_parents_first():
    task = run(
        mounts=(
            api.Mount(type=api.MOUNT_TYPE_TMPFS, target="/a/b/c", tmpfs_size_bytes=5),
            api.Mount(type=api.MOUNT_TYPE_TMPFS, target="/a"),
        )
    )
    mounts = config(task)["mounts"][3:6]
    assert [mount["destination"] for mount in mounts] == ["/a", "/a/b", "/a/b/c"]
    assert "size=5" in mounts[2]["options"]
    assert config(run(read_only=True))["root"] == {"path": "/r", "readonly": True}


def test_namespaces_and_protected_paths():
    linux = config(run())["linux"]
    assert {"type": "network", "path": "/run/netns/x"} in linux["namespaces"]
    assert {entry["type"] for entry in linux["namespaces"]} == {
        "pid", "ipc", "uts", "mount", "network",
    }  # fmt: skip
    place = HostSetup("/r", "/swarm-x", "", "host", [], unified=True)
    unified = runtime_config(run(), {"Cmd": ["serve"]}, ROOT, place)
    assert {"type": "cgroup"} in unified["linux"]["namespaces"]
    assert "/proc/kcore" in linux["maskedPaths"]
    assert "/proc/sys" in linux["readonlyPaths"]


@pytest.mark.parametrize(
    ("text", "user"),
    [
        ("", ContainerUser(0, 0, (9,), "/root")),
        ("web", ContainerUser(33, 34, (4, 9), "/srv")),
        ("33", ContainerUser(33, 34, (4, 9), "/srv")),
        ("web:adm", ContainerUser(33, 4, (), "/srv")),
        ("1234", ContainerUser(1234, 0, (), "/")),
        ("1234:5678", ContainerUser(1234, 5678, (), "/")),
    ],
)
def test_users(text: str, user: ContainerUser):
    assert resolve_user(text, (), PASSWD, GROUP) == user


def test_groups_are_added_once():
    assert resolve_user("web", ("log", "77", "www"), PASSWD, GROUP).groups == (4, 9, 77)


@pytest.mark.parametrize(("text", "groups"), [("nobody", ()), ("web:none", ()), ("", ("none",))])
def test_unknown_users_and_groups_are_refused(text: str, groups: tuple[str, ...]):
    with pytest.raises(RuntimeRefused, match="not in the image"):
        resolve_user(text, groups, PASSWD, GROUP)


@pytest.mark.parametrize(
    ("text", "name", "tag"),
    [
        ("nginx", "docker.io/library/nginx", "latest"),
        ("docker.io/library/nginx:1", "docker.io/library/nginx", "1"),
        ("swarm/demo", "docker.io/swarm/demo", "latest"),
        ("localhost/x:2", "localhost/x", "2"),
        ("host:5000/x", "host:5000/x", "latest"),
        ("host:5000/x:3", "host:5000/x", "3"),
    ],
)
def test_references(text: str, name: str, tag: str):
    assert str(references.parse(text).with_default_tag()) == f"{name}:{tag}"


def test_a_reference_with_a_digest_needs_no_tag():
    pinned = f"nginx@sha256:{'ab' * 32}"
    assert str(references.parse(pinned).with_default_tag()) == f"docker.io/library/{pinned}"
    assert references.short_name("docker.io/library/nginx:1") == "nginx:1"
    for wrong in ("", "Upper", "a b", "x@md5:1"):
        with pytest.raises(ValueError):
            references.parse(wrong)


def test_resolv_conf_omits_host_only_name_servers(tmp_path: Path):
    host = tmp_path / "resolv.conf"
    host.write_text("# note\nnameserver 127.0.0.53\nnameserver 9.9.9.9\nsearch a.example\n")
    assert resolv_conf(api.DnsConfig(), host) == "nameserver 9.9.9.9\nsearch a.example\n"
    own = api.DnsConfig(nameservers=("1.1.1.1",), search=("b.example",), options=("ndots:2",))
    assert resolv_conf(own, host) == "nameserver 1.1.1.1\nsearch b.example\noptions ndots:2\n"


def test_resolv_conf_uses_upstreams_of_systemd_resolved(tmp_path: Path):
    stub, asked = tmp_path / "stub", tmp_path / "asked"
    stub.write_text("nameserver\t127.0.0.53\noptions edns0\n")
    asked.write_text("nameserver\t9.9.9.9\nsearch a.example\n")
    assert resolv_conf(api.DnsConfig(), stub, asked) == "nameserver 9.9.9.9\nsearch a.example\n"
    on_host_network = resolv_conf(api.DnsConfig(), stub, asked, loopback=True)
    assert on_host_network == "nameserver 127.0.0.53\noptions edns0\n"
    assert resolv_conf(api.DnsConfig(), asked, stub) == "nameserver 9.9.9.9\nsearch a.example\n"
    assert (
        resolv_conf(api.DnsConfig(nameservers=("1.1.1.1",)), asked)
        == "search a.example\nnameserver 1.1.1.1\n"
    )


@pytest.mark.parametrize(
    ("container", "default", "profile"),
    [
        ({}, "ours", "ours"),
        ({}, "", None),
        ({"privileged": True}, "ours", None),
        ({"privileges": {"apparmor_mode": "default"}}, "ours", "ours"),
        ({"privileges": {"apparmor_mode": "disabled"}}, "ours", None),
        ({"privileges": {"apparmor_profile": "strict"}, "privileged": True}, "ours", "strict"),
        ({"privileges": {"apparmor_profile": "docker-default"}}, "ours", "ours"),
        ({"privileges": {"apparmor_profile": "docker-default"}}, "", None),
    ],
)
def test_apparmor_profile_by_dockers_rules(
    container: dict[str, Any], default: str, profile: str | None
):
    place = HostSetup("/r", "/swarm-x", "", "host", [], default_apparmor_profile=default)
    made = runtime_config(run(**container), {"Cmd": ["serve"]}, ROOT, place)
    assert made["process"].get("apparmorProfile") == profile
