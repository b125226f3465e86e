"""Make the machine's own firewall forward packets from and to the router.

In nftables, a packet that one table accepts can still be dropped by another. So these exceptions
can't be in swarm's table. They must be in the firewall that would drop the packets.
"""

import shlex
import shutil
from contextlib import suppress
from pathlib import Path

from swarm.worker.network.kernel.programs import run_program

_IPTABLES = ("iptables", "--wait")
_FIREWALLD_STATE = Path("/run/firewalld")


def allow_forwarding(device: str, owner: str) -> None:
    """Accept packets from and to `device` if the firewall drops forwarded packets by default.

    Docker and ufw set it up like this. Our rules come last, so the administrator's rules still
    apply, for example those in DOCKER-USER. `owner` becomes the comment of our rules.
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
    """Undo `allow_forwarding`. `device` is None if it no longer exists."""
    if device is not None:
        _change_trusted_zone(f"--remove-interface={device}")
    _, rules = _read_forward_chain()
    for rule in rules:
        if f"--comment {owner} " in rule:
            run_program(*_IPTABLES, "-D", "FORWARD", *shlex.split(rule))


def _read_forward_chain() -> tuple[str, list[str]]:
    """Return the policy and the rules of iptables' chain FORWARD."""
    try:
        lines = run_program(*_IPTABLES, "-S", "FORWARD").splitlines()
    except OSError:
        return "ACCEPT", []  # This machine doesn't use iptables.
    policy = "DROP" if "-P FORWARD DROP" in lines else "ACCEPT"
    return policy, [line.removeprefix("-A FORWARD ") for line in lines if line.startswith("-A ")]


def _change_trusted_zone(option: str) -> None:
    if _FIREWALLD_STATE.exists() and shutil.which("firewall-cmd"):
        with suppress(OSError):  # firewalld is installed, but stopped.
            run_program("firewall-cmd", "--zone=trusted", option)
