"""Configure the host's firewall to forward traffic to and from the node's router.

In nftables, a packet accepted by one table can still be dropped by another. The accept rules must
therefore be added to the firewall's own table instead of swarm's.
"""

import shlex
import shutil
from contextlib import suppress
from pathlib import Path

from swarm.worker.network.kernel.programs import run_program

_IPTABLES = ("iptables", "--wait")
_FIREWALLD_STATE = Path("/run/firewalld")


def allow_forwarding(device: str, owner: str) -> None:
    """Add firewall rules that allow forwarding through `device`, tagged with `owner`.

    Docker and ufw both block forwarding by default. The new rules go last, so that the
    administrator's rules, such as those in DOCKER-USER, take precedence.
    """
    _change_trusted_zone(f"--change-interface={device}")
    policy, rules = _read_forward_chain()
    refusals = [n for n, rule in enumerate(rules, 1) if rule.startswith(("-j DROP", "-j REJECT"))]
    if policy == "ACCEPT" and not refusals:
        return
    place = ("-I", "FORWARD", str(refusals[0])) if refusals else ("-A", "FORWARD")
    for direction in ("-i", "-o"):
        rule = f"{direction} {device} -m comment --comment {owner} -j ACCEPT"
        if rule not in rules:
            run_program(*_IPTABLES, *place, *rule.split())


def revoke_forwarding(device: str | None, owner: str) -> None:
    """Remove the firewall rules added by `allow_forwarding`. Pass None for a deleted device."""
    if device is not None:
        _change_trusted_zone(f"--remove-interface={device}")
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


def _change_trusted_zone(option: str) -> None:
    if _FIREWALLD_STATE.exists() and shutil.which("firewall-cmd"):
        with suppress(OSError):  # The command fails if firewalld is installed but not running.
            run_program("firewall-cmd", "--zone=trusted", option)
