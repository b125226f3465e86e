"""Builds the seccomp filter of a container's OCI configuration."""

from __future__ import annotations

import json
import platform
from collections.abc import Collection, Mapping, Sequence
from itertools import chain
from typing import Any

from swarm.worker.runtime.port import RuntimeRefused

# Docker's default seccomp profile blocks these system calls. Those in CALLS_ALLOWED_BY are allowed
# with the matching capability (docs.docker.com, "Seccomp security profiles").
DENIED_CALLS = (
    "_sysctl", "add_key", "create_module", "get_kernel_syms", "kexec_file_load", "kexec_load",
    "keyctl", "move_pages", "nfsservctl", "query_module", "request_key", "swapoff", "swapon",
    "sysfs", "uselib", "userfaultfd", "ustat", "vm86", "vm86old",
)  # fmt: skip
CALLS_ALLOWED_BY: Mapping[str, Sequence[str]] = {
    "CAP_BPF": ("bpf",),
    "CAP_DAC_READ_SEARCH": ("open_by_handle_at",),
    "CAP_PERFMON": ("perf_event_open",),
    "CAP_SYS_ADMIN": (
        "bpf", "lookup_dcookie", "mount", "perf_event_open", "pivot_root", "quotactl", "setns",
        "umount", "umount2", "unshare",
    ),
    "CAP_SYS_BOOT": ("reboot",),
    "CAP_SYS_MODULE": ("delete_module", "finit_module", "init_module"),
    "CAP_SYS_PACCT": ("acct",),
    "CAP_SYS_PTRACE": ("kcmp",),
    "CAP_SYS_RAWIO": ("ioperm", "iopl"),
    "CAP_SYS_TIME": ("clock_adjtime", "clock_settime", "settimeofday", "stime"),
}  # fmt: skip
# List the 32-bit architectures too, or seccomp would kill 32-bit programs.
ARCHITECTURES: Mapping[str, Sequence[str]] = {
    "x86_64": ("SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"),
    "aarch64": ("SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"),
}
CLONE_NEWUSER = 0x10000000
ENOSYS = 38
# Docker's profiles use Go's names for architectures.
_GO_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


def default_profile(capabilities: Collection[str]) -> dict[str, Any]:
    """Return the filter for a container with these capabilities, such as "CAP_BPF"."""
    denied = {*DENIED_CALLS, *chain(*CALLS_ALLOWED_BY.values())}
    for held in capabilities:
        denied.difference_update(CALLS_ALLOWED_BY.get(held, ()))
    rules: list[dict[str, Any]] = [
        {"names": sorted(denied), "action": "SCMP_ACT_ERRNO", "errnoRet": 1}
    ]
    if "CAP_SYS_ADMIN" not in capabilities:
        flag = {
            "index": 0,
            "value": CLONE_NEWUSER,
            "valueTwo": CLONE_NEWUSER,
            "op": "SCMP_CMP_MASKED_EQ",
        }
        rules += [
            {"names": ["clone"], "action": "SCMP_ACT_ERRNO", "errnoRet": 1, "args": [flag]},
            # Seccomp can't inspect clone3's flags, so return ENOSYS to make programs use clone
            # instead.
            {"names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": ENOSYS},
        ]
    return {
        "defaultAction": "SCMP_ACT_ALLOW",
        "architectures": list(ARCHITECTURES.get(platform.machine(), ())),
        "syscalls": rules,
    }


def convert_profile(text: bytes, capabilities: Collection[str]) -> dict[str, Any]:
    """Convert a seccomp profile from Docker's format to the OCI format.

    Docker's rules can depend on the architecture and on capabilities (moby, profiles/seccomp).
    Rules that don't apply are dropped. Raise RuntimeRefused if the profile is invalid.
    """
    try:
        profile = json.loads(text)
        rules = [
            rule | {"names": rule.get("names") or [rule["name"]]}
            for rule in profile.get("syscalls") or ()
            if _rule_applies(rule, capabilities)
        ]
        architectures = profile.get("architectures") or ARCHITECTURES.get(platform.machine(), ())
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise RuntimeRefused(f"The seccomp profile is invalid: {error}", "security_opt") from None
    return profile | {"architectures": architectures, "syscalls": rules}


def _rule_applies(rule: dict[str, Any], capabilities: Collection[str]) -> bool:
    # `minKernel` is ignored, because Docker's profiles use it only for kernels before 4.8.
    architecture = _GO_ARCHITECTURES.get(platform.machine(), platform.machine())
    includes: dict[str, list[str]] = rule.get("includes") or {}
    excludes: dict[str, list[str]] = rule.get("excludes") or {}
    return (
        architecture in (includes.get("arches") or [architecture])
        and architecture not in (excludes.get("arches") or ())
        and all(name in capabilities for name in includes.get("caps") or ())
        and not any(name in capabilities for name in excludes.get("caps") or ())
    )
