"""Convert Docker's `--security-opt` values to a container's `Privileges` and back.

Source: parseSecurityOpt in moby's daemon/daemon_unix.go.
"""

import re
from collections.abc import Callable, Iterable

from swarm import api

_SELINUX_PARTS = ("user", "role", "type", "level")
_BOOLEANS = {"": True, "true": True, "1": True, "false": False, "0": False}


def parse_security_options(
    options: Iterable[str], read_profile: Callable[[str], bytes] = str.encode
) -> api.Privileges:
    """Parse options such as "no-new-privileges" and "seccomp=unconfined".

    `read_profile` turns the value of "seccomp=" into the profile's JSON. By default the value
    itself is the JSON, because Engine API clients send the file's content. Raise ValueError for an
    unknown option.
    """
    privileges = api.Privileges()
    for option in options:
        # Compose files usually have a colon instead of "=".
        match re.split("[=:]", option, maxsplit=1):
            case ["no-new-privileges", *value] if "".join(value).lower() in _BOOLEANS:
                privileges.no_new_privileges = _BOOLEANS["".join(value).lower()]
            case ["seccomp", "unconfined"]:
                privileges.seccomp_mode, privileges.seccomp_profile = "unconfined", b""
            case ["seccomp", "builtin"]:
                privileges.seccomp_mode, privileges.seccomp_profile = "", b""
            case ["seccomp", name] if name:
                privileges.seccomp_mode, privileges.seccomp_profile = "custom", read_profile(name)
            case ["apparmor", "unconfined"]:
                privileges.apparmor_mode, privileges.apparmor_profile = "disabled", ""
            case ["apparmor", name] if name:
                privileges.apparmor_mode, privileges.apparmor_profile = "", name
            case ["label", "disable"] | ["disable"]:
                privileges.selinux_disable = True
            case ["label", label] if label.partition(":")[0] in _SELINUX_PARTS:
                part, _, name = label.partition(":")
                setattr(privileges, f"selinux_{part}", name)
            case _:
                raise ValueError(f"the security option '{option}' is not supported")
    return privileges


def seccomp_profile_of(option: str) -> str:
    """Return the file name in an option such as "seccomp=chrome.json", or "" if it has none."""
    match = re.fullmatch("seccomp[=:](.+)", option, re.DOTALL)
    return match[1] if match and match[1] not in ("unconfined", "builtin") else ""


def format_security_options(privileges: api.Privileges) -> list[str]:
    """Return the privileges as the entries of Docker's HostConfig.SecurityOpt."""
    seccomp = {
        "unconfined": "unconfined",
        "custom": privileges.seccomp_profile.decode(errors="replace"),
    }
    is_unconfined = privileges.apparmor_mode == "disabled"
    values = {
        "no-new-privileges=": "true" if privileges.no_new_privileges else "",
        "seccomp=": seccomp.get(privileges.seccomp_mode, ""),
        "apparmor=": "unconfined" if is_unconfined else privileges.apparmor_profile,
        "label=": "disable" if privileges.selinux_disable else "",
        **{f"label={part}:": getattr(privileges, f"selinux_{part}") for part in _SELINUX_PARTS},
    }
    return [prefix + value for prefix, value in values.items() if value]
