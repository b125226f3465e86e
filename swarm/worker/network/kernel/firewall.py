"""Configure the host's firewall to forward traffic to and from the node's router.

In nftables, a packet accepted by one table can still be dropped by another. The accept rules must
therefore be added to the firewall's own table instead of swarm's.
"""

import shlex
import shutil
from pathlib import Path

from swarm.host.programs import run_program

_IPTABLES = ("iptables", "--wait")
_FIREWALLD_STATE = Path("/run/firewalld")
_LEGACY_TABLES = Path("/proc/thread-self/net/ip_tables_names")


def allow_forwarding(device: str, owner: str) -> list[str]:
    """Allow forwarding through `device` with rules tagged `owner`, and return the repairs.

    Docker and ufw both block forwarding by default. The new rules go last, so that the
    administrator's rules, such as those in DOCKER-USER, take precedence.
    """
    repairs: list[str] = []
    is_missing = _has_firewalld() and not _ask_firewalld(f"--query-interface={device}")
    if is_missing and _ask_firewalld(f"--change-interface={device}"):
        repairs.append(f"firewalld's zone for {device}")
    return repairs + allow_in_iptables(device, owner)


def allow_in_iptables(device: str, owner: str) -> list[str]:
    """Do the part of `allow_forwarding` that concerns the FORWARD chain of iptables."""
    policy, rules = _read_forward_chain()
    refusals = [n for n, rule in enumerate(rules) if rule.startswith(("-j DROP", "-j REJECT"))]
    if policy == "ACCEPT" and not refusals:
        return []
    end = min(refusals, default=len(rules))
    wanted = (f"{side} {device} -m comment --comment {owner} -j ACCEPT" for side in ("-i", "-o"))
    missing = [rule for rule in wanted if rule not in rules[:end]]
    for rule in missing:
        if rule in rules:
            run_program(*_IPTABLES, "-D", "FORWARD", *rule.split())
        run_program(*_IPTABLES, "-I", "FORWARD", str(end + 1), *rule.split())
    return ["the rules in iptables' FORWARD chain"] if missing else []


def has_legacy_iptables() -> bool:
    """Return True if the machine filters with the older iptables, which reports no changes."""
    return _LEGACY_TABLES.exists() and "filter" in _LEGACY_TABLES.read_text().split()


def revoke_forwarding(device: str | None, owner: str) -> None:
    """Remove the firewall rules added by `allow_forwarding`. Pass None for a deleted device."""
    if device is not None and _has_firewalld():
        _ask_firewalld(f"--remove-interface={device}")
    _, rules = _read_forward_chain()
    for rule in rules:
        if f"--comment {owner} " in rule:
            run_program(*_IPTABLES, "-D", "FORWARD", *shlex.split(rule))


def _read_forward_chain() -> tuple[str, list[str]]:
    """Return the policy and rules of the iptables FORWARD chain."""
    try:
        lines = run_program(*_IPTABLES, "-S", "FORWARD").splitlines()
    except OSError:
        return "ACCEPT", []  # This machine doesn't use iptables.
    policy = "DROP" if "-P FORWARD DROP" in lines else "ACCEPT"
    return policy, [line.removeprefix("-A FORWARD ") for line in lines if line.startswith("-A ")]


def _has_firewalld() -> bool:
    return _FIREWALLD_STATE.exists() and shutil.which("firewall-cmd") is not None


def _ask_firewalld(option: str) -> bool:
    """Query or change the zone `trusted`. Return False for "no", or if firewalld isn't running."""
    try:
        run_program("firewall-cmd", "--zone=trusted", option)
    except OSError:
        return False
    return True
