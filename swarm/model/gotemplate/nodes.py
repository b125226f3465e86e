"""The syntax tree of a template.

A node's `position` is its character offset in the source. Nodes print as source code for use in
error messages.
"""

from __future__ import annotations

from typing import NamedTuple

from swarm.model.text import quote

Literal = str | int | float | bool


class Text(NamedTuple):
    """Literal text outside of `{{ }}` actions."""

    position: int
    text: str

    def __str__(self) -> str:
        return self.text


class Dot(NamedTuple):
    """The dot (`.`), which stands for a template's current value."""

    position: int

    def __str__(self) -> str:
        return "."


class Nil(NamedTuple):
    position: int

    def __str__(self) -> str:
        return "nil"


class Constant(NamedTuple):
    """A literal value together with its original spelling in `source`."""

    position: int
    value: Literal
    source: str

    def __str__(self) -> str:
        return self.source


class Field(NamedTuple):
    """A field access on the current value, such as `.A.B`."""

    position: int
    names: tuple[str, ...]

    def __str__(self) -> str:
        return "." + ".".join(self.names)


class Variable(NamedTuple):
    """A variable with optional fields, such as `$x.A.B`. `name` includes the dollar sign."""

    position: int
    name: str
    names: tuple[str, ...] = ()

    def __str__(self) -> str:
        return ".".join((self.name, *self.names))


class Function(NamedTuple):
    """A reference to a template function by name."""

    position: int
    name: str

    def __str__(self) -> str:
        return self.name


class Chain(NamedTuple):
    """A field access on the result of an expression, such as `(pipeline).A.B`."""

    position: int
    operand: Operand
    names: tuple[str, ...]

    def __str__(self) -> str:
        return ".".join((str(self.operand), *self.names))


class Command(NamedTuple):
    """One stage of a pipeline, which is either a call with arguments or a single value."""

    position: int
    operands: tuple[Operand, ...]

    def __str__(self) -> str:
        return " ".join(
            f"({operand})" if isinstance(operand, Pipeline) else str(operand)
            for operand in self.operands
        )


class Pipeline(NamedTuple):
    """Commands joined by `|`, whose result is optionally assigned to `variables`."""

    position: int
    commands: tuple[Command, ...]
    variables: tuple[str, ...] = ()
    is_assignment: bool = False

    def __str__(self) -> str:
        target = ", ".join(self.variables)
        if target:
            target += " = " if self.is_assignment else " := "
        return target + " | ".join(str(command) for command in self.commands)


class Block(NamedTuple):
    """A sequence of template statements."""

    position: int
    nodes: tuple[Statement, ...] = ()

    def __str__(self) -> str:
        return "".join(str(node) for node in self.nodes)


class Action(NamedTuple):
    """A statement of the form `{{pipeline}}`, which prints or assigns a value."""

    position: int
    pipeline: Pipeline

    def __str__(self) -> str:
        return f"{{{{{self.pipeline}}}}}"


class Control(NamedTuple):
    """An `if`, `with` or `range` statement with an optional `else` branch."""

    position: int
    keyword: str
    pipeline: Pipeline
    body: Block
    otherwise: Block | None

    def __str__(self) -> str:
        other = "" if self.otherwise is None else f"{{{{else}}}}{self.otherwise}"
        return f"{{{{{self.keyword} {self.pipeline}}}}}{self.body}{other}{{{{end}}}}"


class Jump(NamedTuple):
    """A `break` or `continue` statement."""

    position: int
    keyword: str

    def __str__(self) -> str:
        return f"{{{{{self.keyword}}}}}"


class Call(NamedTuple):
    """A call to a named template, written `{{template "name" pipeline}}`."""

    position: int
    name: str
    pipeline: Pipeline | None

    def __str__(self) -> str:
        argument = "" if self.pipeline is None else f" {self.pipeline}"
        return f"{{{{template {quote(self.name)}{argument}}}}}"


Operand = Dot | Nil | Constant | Field | Variable | Function | Chain | Pipeline
Statement = Text | Action | Control | Jump | Call
Node = Operand | Statement | Command | Block


class Tree(NamedTuple):
    """A parsed template with its named definitions.

    `functions` maps each function name to the offset of its first use.
    """

    source: str
    body: Block
    definitions: dict[str, Block]
    functions: dict[str, int]
