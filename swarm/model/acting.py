"""The gRPC header with which a program, such as swarmctl, names the person it acts for.

Managers add that name to the author of a change. They can't verify it, so it never grants or
removes a right.
"""

import re
from collections.abc import Mapping

ACTS_FOR = "swarm-for"

# gRPC headers hold only ASCII. Spaces are excluded, so that a name can't imitate a whole author.
_NAME = re.compile(r"[!-~]{1,128}")
# swarmctl's own HTTP/2 client can only send headers shorter than 127 bytes.
_CLAIMED_LENGTH_MAX = 100


def is_valid_name(name: str) -> bool:
    """Return True if the name has at most 128 printable ASCII characters and no spaces."""
    return _NAME.fullmatch(name) is not None


def claimed_name(environment: Mapping[str, str], *, has_certificate: bool) -> str:
    """Return the header's value for a program with this environment, or "" if nobody is known.

    The value is "@ADDRESS" if all we know is where the shared account root was logged into from.
    """
    name = environment.get("SWARM_USER", "")
    # A certificate already names its owner.
    if not (name or has_certificate):
        name = environment.get("SUDO_USER") or environment.get("USER", "")
        address = environment.get("SSH_CONNECTION", "").partition(" ")[0]
        if name == "root":
            name = f"@{address}" if address else ""
    return re.sub(r"[^!-~]", "_", name)[:_CLAIMED_LENGTH_MAX]


def describe_author(verified: str, claimed: str) -> str:
    """Join the verified user and the header's value, as in "root for anna"."""
    if claimed in ("", verified):
        return verified
    return f"{verified} from {claimed[1:]}" if claimed[0] == "@" else f"{verified} for {claimed}"
