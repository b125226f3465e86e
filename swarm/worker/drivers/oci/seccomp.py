"""Builds the seccomp filter of a container's OCI configuration."""

from __future__ import annotations

import ctypes
import errno
import json
import platform
from collections.abc import Collection, Mapping, Sequence
from functools import cache
from itertools import chain
from pathlib import Path
from typing import Any

from swarm.worker.drivers.oci.system_calls import (
    ALLOWED_BY_CAPABILITY,
    ALLOWED_BY_MACHINE,
    ALWAYS_ALLOWED,
)
from swarm.worker.runtime.driver import RuntimeRefused

# List the 32-bit architectures too, or seccomp would kill 32-bit programs.
ARCHITECTURES: Mapping[str, Sequence[str]] = {
    "x86_64": ("SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"),
    "aarch64": ("SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"),
}
# These are the CLONE_NEW* flags of clone(2), which create namespaces.
NAMESPACE_FLAGS = 0x7E020000
# A container can open sockets of all families except AF_ALG (38), which exposes the kernel's crypto
# code, and AF_VSOCK (40), which reaches the hypervisor. The kernel ignores the upper half of the
# argument, so a rule such as "not 40" could be bypassed. Only AppArmor stops these families in
# socketcall. Refusing that call would cut off most 32-bit programs, as it did in Docker 29.4.2.
_AF_ALG = 38
_FAMILIES_ABOVE_ALG = (39, 41, 42, 43, 44, 45)
# personality(2) can choose Linux or Linux32, each with or without UNAME26, or only ask.
_PERSONALITIES = (0, 0x8, 0x20000, 0x20008, 0xFFFFFFFF)
# Docker's profiles use Go's names for architectures.
_GO_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


def default_profile(capabilities: Collection[str], program: str = "runc") -> dict[str, Any]:
    """Return the filter for a container with these capabilities, such as "CAP_BPF".

    Other calls fail with EPERM. Calls that are newer than all listed ones fail with ENOSYS, so that
    a C library can fall back to an older call. `program` is the OCI runtime.
    """
    allowed = ALWAYS_ALLOWED.union(
        ALLOWED_BY_MACHINE.get(platform.machine(), ()),
        *(ALLOWED_BY_CAPABILITY.get(name, ()) for name in capabilities),
    )
    rules: list[dict[str, Any]] = [
        {"names": _sort_for_speed(allowed), "action": "SCMP_ACT_ALLOW"},
        _allow_if("socket", op="SCMP_CMP_LT", value=_AF_ALG),
        *(_allow_if("socket", op="SCMP_CMP_EQ", value=family) for family in _FAMILIES_ABOVE_ALG),
        *(_allow_if("personality", op="SCMP_CMP_EQ", value=value) for value in _PERSONALITIES),
    ]
    if "clone" not in allowed:
        index = 1 if platform.machine() == "s390x" else 0
        rules += [
            _allow_if("clone", op="SCMP_CMP_MASKED_EQ", value=NAMESPACE_FLAGS, index=index),
            # Seccomp can't inspect clone3's flags, so return ENOSYS to make programs use clone
            # instead.
            {"names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": errno.ENOSYS},
        ]
    # Only runc adds a rule for newer calls. With other runtimes, ENOSYS has to be the default.
    is_runc = Path(program).name == "runc"
    privileged = set(chain(*ALLOWED_BY_CAPABILITY.values())) - allowed - {"clone", "clone3"}
    if privileged and not is_runc:
        rules.append(
            {"names": sorted(privileged), "action": "SCMP_ACT_ERRNO", "errnoRet": errno.EPERM}
        )
    architectures = ARCHITECTURES.get(platform.machine(), ())
    return {
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": errno.EPERM if is_runc else errno.ENOSYS,
        # Hardly any kernel runs x32 programs, and compiling rules for them slows down each start.
        "architectures": [name for name in architectures if name != "SCMP_ARCH_X32"],
        "syscalls": rules,
    }


@cache
def _sort_for_speed(names: frozenset[str]) -> tuple[str, ...]:
    """Sort calls by falling number. libseccomp compiles this order a fifth faster at each start."""
    try:
        find_number = ctypes.CDLL("libseccomp.so.2").seccomp_syscall_resolve_name
    except OSError:
        return tuple(sorted(names))  # The OCI runtime is linked statically.
    return tuple(sorted(names, key=lambda name: (-find_number(name.encode()), name)))


def _allow_if(name: str, *, op: str, value: int, index: int = 0) -> dict[str, Any]:
    """Return a rule that allows a call if its argument number `index` passes a comparison."""
    argument = {"index": index, "value": value, "op": op}
    return {"names": [name], "action": "SCMP_ACT_ALLOW", "args": [argument]}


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
