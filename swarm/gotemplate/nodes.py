"""The syntax tree of a template. Nodes print as source code for use in error messages."""

from __future__ import annotations

from dataclasses import dataclass, field

from swarm.model.units import quote

Literal = str | int | float | bool


@dataclass(frozen=True, slots=True)
class Node:
    """A syntax tree node, whose `position` is its character offset in the source."""

    position: int


@dataclass(frozen=True, slots=True)
class Text(Node):
    """Literal text outside of `{{ }}` actions."""

    text: str

    def __str__(self) -> str:
        return self.text


@dataclass(frozen=True, slots=True)
class Dot(Node):
    """The dot (`.`), which stands for a template's current value."""

    def __str__(self) -> str:
        return "."


@dataclass(frozen=True, slots=True)
class Nil(Node):
    def __str__(self) -> str:
        return "nil"


@dataclass(frozen=True, slots=True)
class Constant(Node):
    """A literal value together with its original spelling in `source`."""

    value: Literal
    source: str

    def __str__(self) -> str:
        return self.source


@dataclass(frozen=True, slots=True)
class Field(Node):
    """A field access on the current value, such as `.A.B`."""

    names: tuple[str, ...]

    def __str__(self) -> str:
        return "." + ".".join(self.names)


@dataclass(frozen=True, slots=True)
class Variable(Node):
    """A variable with optional fields, such as `$x.A.B`. `name` includes the dollar sign."""

    name: str
    names: tuple[str, ...] = ()

    def __str__(self) -> str:
        return ".".join((self.name, *self.names))


@dataclass(frozen=True, slots=True)
class Function(Node):
    """A reference to a template function by name."""

    name: str

    def __str__(self) -> str:
        return self.name


@dataclass(frozen=True, slots=True)
class Chain(Node):
    """A field access on the result of an expression, such as `(pipeline).A.B`."""

    operand: Operand
    names: tuple[str, ...]

    def __str__(self) -> str:
        return ".".join((str(self.operand), *self.names))


@dataclass(frozen=True, slots=True)
class Command(Node):
    """One stage of a pipeline, which is either a call with arguments or a single value."""

    operands: tuple[Operand, ...]

    def __str__(self) -> str:
        return " ".join(
            f"({operand})" if isinstance(operand, Pipeline) else str(operand)
            for operand in self.operands
        )


@dataclass(frozen=True, slots=True)
class Pipeline(Node):
    """Commands joined by `|`, whose result is optionally assigned to `variables`."""

    commands: tuple[Command, ...]
    variables: tuple[str, ...] = ()
    is_assignment: bool = False

    def __str__(self) -> str:
        target = ", ".join(self.variables)
        if target:
            target += " = " if self.is_assignment else " := "
        return target + " | ".join(str(command) for command in self.commands)


@dataclass(frozen=True, slots=True)
class Block(Node):
    """A sequence of template statements."""

    nodes: tuple[Statement, ...] = ()

    def __str__(self) -> str:
        return "".join(str(node) for node in self.nodes)


@dataclass(frozen=True, slots=True)
class Action(Node):
    """A statement of the form `{{pipeline}}`, which prints or assigns a value."""

    pipeline: Pipeline

    def __str__(self) -> str:
        return f"{{{{{self.pipeline}}}}}"


@dataclass(frozen=True, slots=True)
class Control(Node):
    """An `if`, `with` or `range` statement with an optional `else` branch."""

    keyword: str
    pipeline: Pipeline
    body: Block
    otherwise: Block | None

    def __str__(self) -> str:
        other = "" if self.otherwise is None else f"{{{{else}}}}{self.otherwise}"
        return f"{{{{{self.keyword} {self.pipeline}}}}}{self.body}{other}{{{{end}}}}"


@dataclass(frozen=True, slots=True)
class Jump(Node):
    """A `break` or `continue` statement."""

    keyword: str

    def __str__(self) -> str:
        return f"{{{{{self.keyword}}}}}"


@dataclass(frozen=True, slots=True)
class Call(Node):
    """A call to a named template, written `{{template "name" pipeline}}`."""

    name: str
    pipeline: Pipeline | None

    def __str__(self) -> str:
        argument = "" if self.pipeline is None else f" {self.pipeline}"
        return f"{{{{template {quote(self.name)}{argument}}}}}"


Operand = Dot | Nil | Constant | Field | Variable | Function | Chain | Pipeline
Statement = Text | Action | Control | Jump | Call


@dataclass(frozen=True, slots=True)
class Tree:
    """A parsed template with its named definitions.

    `functions` maps each function name to the offset of its first use.
    """

    source: str
    body: Block
    definitions: dict[str, Block] = field(default_factory=dict[str, Block])
    functions: dict[str, int] = field(default_factory=dict[str, int])
