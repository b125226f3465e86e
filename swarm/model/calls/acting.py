"""The gRPC headers with which a program names the person it acts for.

swarmctl sends ACTS_FOR, and managers add that name to the author of a change. They can't verify it,
so it never grants or removes a right. A gateway sends ACTS_AS, and managers then apply that
person's rights in place of the gateway's. Only an admin may send it.
"""

import re
from collections.abc import Mapping
from typing import NamedTuple

ACTS_FOR = "swarm-for"
ACTS_AS = "swarm-as"

_NAME_LENGTH_MAX = 128
# gRPC headers hold only ASCII. Spaces are excluded, so that a name can't imitate a whole author.
_NAME = re.compile(rf"[!-~]{{1,{_NAME_LENGTH_MAX}}}")


class Visitor(NamedTuple):
    """A gateway's client, known either by a token's id or by a name that a proxy vouches for."""

    token_id: str = ""
    name: str = ""
    address: str = ""

    def to_header(self) -> str:
        return f"{self.token_id or '-'} {self.name or '-'} {self.address or '-'}"

    @staticmethod
    def from_header(value: str) -> "Visitor | None":
        """Parse the value of ACTS_AS. Return None unless it has a token's id or a name."""
        words = value.split(" ")
        if len(words) != 3 or not all(map(is_valid_name, words)):
            return None
        visitor = Visitor(*("" if word == "-" else word for word in words))
        return visitor if visitor.token_id or visitor.name else None


def is_valid_name(name: str) -> bool:
    """Return True if the name has at most 128 printable ASCII characters and no spaces."""
    return _NAME.fullmatch(name) is not None


def claimed_name(environment: Mapping[str, str], *, has_token: bool) -> str:
    """Return the header's value for a program with this environment, or "" if nobody is known.

    The value is "@ADDRESS" if all we know is where the shared account root was logged into from.
    """
    name = environment.get("SWARM_USER", "")
    # A token already names its owner.
    if not (name or has_token):
        name = environment.get("SUDO_USER") or environment.get("USER", "")
        address = environment.get("SSH_CONNECTION", "").partition(" ")[0]
        if name == "root":
            name = f"@{address}" if address else ""
    return re.sub(r"[^!-~]", "_", name)[:_NAME_LENGTH_MAX]


def describe_author(verified: str, claimed: str) -> str:
    """Join the verified user and the header's value, as in "root for anna"."""
    if claimed in ("", verified):
        return verified
    return f"{verified} from {claimed[1:]}" if claimed[0] == "@" else f"{verified} for {claimed}"
