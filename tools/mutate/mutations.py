"""Lists the mutations of a source file."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import libcst as cst
from libcst.metadata import MetadataWrapper, PositionProvider
from mutmut.mutation.mutators import mutation_operators

KINDS = ("condition", "call", "operator")

# mutmut's other groups change strings or break types. Pyright finds the latter, and counting
# them would flatter the tests.
_GROUPS = {"number", "name", "keyword", "operator", "operator.unary", "assignment.augmented"}
_OPERATORS = [(type_, apply) for type_, group, apply in mutation_operators if group in _GROUPS]
_OPERANDS = (
    cst.BaseNumber
    | cst.Name
    | cst.UnaryOperation
    | cst.BinaryOperation
    | cst.AugAssign
    | cst.Break
    | cst.Continue
)
# These hold a message's words, or decide nothing when the function runs.
_SKIPPED = (
    cst.BaseString
    | cst.Raise
    | cst.Assert
    | cst.Annotation
    | cst.Decorator
    | cst.Parameters
    | cst.MatchPattern
)


@dataclass(frozen=True, eq=False)
class Mutation:
    """The replacement of one expression or statement in the syntax tree of the file at `path`."""

    path: Path
    tree: cst.Module
    lines: range
    function: str
    kind: str
    node: cst.CSTNode
    replacement: cst.CSTNode

    def __str__(self) -> str:
        old, new = (
            " ".join(self.tree.code_for_node(node).split())
            for node in (self.node, self.replacement)
        )
        return f"{self.path}:{self.lines.start} {self.function}: `{old}` -> `{new}`"


def list_mutations(path: Path) -> list[Mutation]:
    """Return the mutations inside the file's functions, always in the same order."""
    tree = cst.parse_module(path.read_text())
    positions = MetadataWrapper(tree, unsafe_skip_copy=True).resolve(PositionProvider)
    mutations = []
    for function, parent in _walk(tree):
        for kind, node, replacement in _find_changes(parent):
            lines = range(positions[node].start.line, positions[node].end.line + 1)
            mutations.append(Mutation(path, tree, lines, function, kind, node, replacement))
    return sorted(mutations, key=lambda mutation: mutation.lines.start)


def _walk(node: cst.CSTNode, function: str = "") -> Iterator[tuple[str, cst.CSTNode]]:
    """Yield each node that is inside a function, with that function's name."""
    if isinstance(node, _SKIPPED):
        return
    if isinstance(node, cst.FunctionDef):
        function = node.name.value
    elif isinstance(node, cst.Lambda):
        function = function or "lambda"
    if function:
        yield function, node
    for child in node.children:
        yield from _walk(child, function)


def _find_changes(node: cst.CSTNode) -> Iterator[tuple[str, cst.CSTNode, cst.CSTNode]]:
    """Yield the kind, the old node and the new node for each change of `node` or its terms."""
    match node:
        case cst.BooleanOperation(left=left, operator=operator, right=right):
            # A term is dropped by making it true next to `and`, or false next to `or`.
            for term in (left, right):
                yield from _force(term, isinstance(operator, cst.And))
        case (
            cst.If(test=test)
            | cst.IfExp(test=test)
            | cst.CompIf(test=test)
            | cst.MatchCase(guard=test)
        ) if test:
            yield from _force(test, True)
            yield from _force(test, False)
        case cst.Expr(value=cst.Call() as call):
            yield "call", call, cst.Name("None")
        case cst.Comparison(comparisons=targets):
            for part in (*targets, *(target.operator for target in targets)):
                for changed in _apply_operators(part):
                    yield "operator", node, node.deep_replace(part, changed)
        case _ if isinstance(node, _OPERANDS):
            for changed in _apply_operators(node):
                yield "operator", node, changed


def _force(term: cst.BaseExpression, value: bool) -> Iterator[tuple[str, cst.CSTNode, cst.CSTNode]]:
    drops_all_terms = (
        isinstance(term, cst.BooleanOperation) and isinstance(term.operator, cst.And) == value
    )
    if not drops_all_terms and not isinstance(term, cst.BaseString):
        yield "condition", term, cst.Name(str(value))


def _apply_operators(node: cst.CSTNode) -> Iterator[cst.CSTNode]:
    for type_, apply in _OPERATORS:
        if isinstance(node, type_):
            yield from apply(node)
