"""The gRPC header with which a program, such as the dashboard, names the person it acts for.

Managers add that name to the author of a change. It never grants or removes a right.
"""

import re

ACTS_FOR = "swarm-for"

# gRPC headers hold only ASCII. Spaces are excluded, so that a name can't imitate a whole author.
_NAME = re.compile(r"[!-~]{1,128}")


def is_valid_name(name: str) -> bool:
    """Return True if the name has at most 128 printable ASCII characters and no spaces."""
    return _NAME.fullmatch(name) is not None
