"""Imports modules with all their mutations built in, each behind a switch.

The code is compiled only once, and no file changes. See "Mutation analysis using mutant schemata"
(Untch et al., 1993). The switches also record which mutations a test reaches.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from types import CodeType, ModuleType

import libcst as cst
from libcst.helpers import parse_template_expression

from tools.mutate.mutations import Mutation


class Switches:
    """An import hook for mutated modules. A mutation is known by its index in `mutations`."""

    def __init__(self, mutations: Sequence[Mutation]) -> None:
        self.active: int | None = None
        self.reached: set[int] = set()
        self._code_by_module: dict[str, CodeType] = {}
        self._cache_clearers: set[Callable[[], None]] = set()
        inserter = _Inserter(mutations)
        for path, tree in {mutation.path: mutation.tree for mutation in mutations}.items():
            name = ".".join(path.with_suffix("").parts).removesuffix(".__init__")
            assert name not in sys.modules, f"{name} was imported without its mutations"
            source = tree.visit(inserter).code
            self._code_by_module[name] = compile(source, path.resolve(), "exec", dont_inherit=True)

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        code = self._code_by_module.get(name)
        return code and spec_from_file_location(name, code.co_filename, loader=self)

    def is_package(self, name: str) -> bool:
        return self._code_by_module[name].co_filename.endswith("__init__.py")

    def create_module(self, _: ModuleSpec) -> None:
        """Let Python create an ordinary module."""

    def exec_module(self, module: ModuleType) -> None:
        vars(module).update(__is_on__=self._is_on, __force__=self._force)
        exec(self._code_by_module[module.__name__], vars(module))
        self._cache_clearers.update(
            value.cache_clear for value in vars(module).values() if hasattr(value, "cache_clear")
        )

    def reset(self) -> None:
        """Forget the reached mutations, and the cached results that would hide them from a test."""
        self.reached = set()
        for clear in self._cache_clearers:
            clear()

    def _is_on(self, index: int) -> bool:
        self.reached.add(index)
        return index == self.active

    def _force(self, index: int, value: object, forced: bool) -> object:
        # A test in which the term always has the forced value can't notice this mutation.
        return forced if bool(value) != forced and self._is_on(index) else value


class _Inserter(cst.CSTTransformer):
    """Wraps each mutated node in a choice between the node and its replacement."""

    def __init__(self, mutations: Sequence[Mutation]) -> None:
        self._by_node: dict[cst.CSTNode, list[tuple[int, Mutation]]] = defaultdict(list)
        for index, mutation in enumerate(mutations):
            self._by_node[mutation.node].append((index, mutation))

    def on_leave(self, original_node: cst.CSTNode, updated_node: cst.CSTNode) -> cst.CSTNode:
        if isinstance(original_node, cst.BaseExpression):
            for index, mutation in self._by_node.get(original_node, ()):
                template = (
                    f"__force__({index}, {{old}}, {{new}})"
                    if mutation.kind == "condition"
                    else f"({{new}} if __is_on__({index}) else {{old}})"
                )
                updated_node = parse_template_expression(
                    template, old=updated_node, new=mutation.replacement
                )
        elif isinstance(original_node, cst.SimpleStatementLine):
            for index, mutation in self._by_node.get(original_node.body[0], ()):
                updated_node = cst.If(
                    test=cst.parse_expression(f"__is_on__({index})"),
                    body=cst.SimpleStatementSuite([mutation.replacement]),
                    orelse=cst.Else(cst.IndentedBlock([updated_node])),
                )
        return updated_node
