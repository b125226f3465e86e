"""Writes YAML that both we and Docker read back unchanged."""

from __future__ import annotations

import re

import yaml

from swarm.compose.loading.yaml_text import BYTES_MAX
from swarm.compose.tree import Node, to_plain

_NUMBER = re.compile(
    r"[-+]?(0[box][0-9a-f_]+|[0-9_]*+\.?[0-9_]*+(e[-+]?[0-9_]+)?)$|[0-9]{4}-[0-9]+-[0-9]",
    re.IGNORECASE,
)


class _Dumper(yaml.CSafeDumper):
    def ignore_aliases(self, data: object) -> bool:  # noqa: ARG002
        return True


# PyYAML quotes the strings that YAML 1.1 would read as numbers. Docker reads more, such as
# 1e3, 0O17 and the date 2001-1-1.
_Dumper.add_implicit_resolver("tag:yaml.org,2002:float", _NUMBER, list("+-.0123456789"))


def dump(tree: Node) -> str:
    """Serialise the tree as YAML, escaping dollar signs so that it can be loaded again."""
    return dump_plain(to_plain(tree, "$$"))


def dump_plain(value: object) -> str:
    """Serialise dicts, lists and scalars as YAML, with the keys in their order."""
    # A huge width prevents line folding.
    return yaml.dump(value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=BYTES_MAX)
