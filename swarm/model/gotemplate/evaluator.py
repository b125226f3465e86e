"""Evaluate a template's syntax tree, with Go's semantics and error messages."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence, Sized
from inspect import signature
from itertools import count
from typing import Any

from swarm.model.gotemplate import nodes, values
from swarm.model.gotemplate.errors import RenderAbortedError, TemplateError
from swarm.model.gotemplate.formatting import Formatter
from swarm.model.gotemplate.functions import GoFunction, Signature, standard_functions
from swarm.model.gotemplate.limits import Limits
from swarm.model.gotemplate.scope import Scope
from swarm.model.text import quote

MAX_DEPTH = 150
"""The maximum nesting of blocks, parentheses and template calls during rendering."""

_LONGEST_QUOTE = 100
# A function can read or copy its arguments without printing them, so long ones count as steps.
_CHARACTERS_PER_STEP = 128
_KINDS = {"s": "string", "i": "int", "l": "[]string"}
_NOTHING: Any = object()


class _Break(Exception):  # noqa: N818 - control flow, no error
    """Raised by `{{break}}` to leave the enclosing range."""


class _Continue(Exception):  # noqa: N818 - control flow, no error
    """Raised by `{{continue}}` to start the next iteration of the enclosing range."""


class Execution:
    """Holds the state of a single `Template.render` call."""

    def __init__(
        self,
        tree: nodes.Tree,
        data: Any,
        *,
        strict: bool,
        functions: Mapping[str, Callable[..., Any]],
        limits: Limits,
        absent: Mapping[str, object],
    ) -> None:
        self._tree = tree
        self._absent = absent
        self._strict = strict
        self._limits = limits
        self._steps = 0
        self._depth = 0
        self._name = ""
        self._current: nodes.Node = tree.body
        self._formatter = Formatter(limits.characters)
        self._functions = standard_functions(self._formatter)
        self._functions |= {name: GoFunction(call) for name, call in functions.items()}
        self._variables = Scope(data)
        self._output: list[str] = []
        self._data = data

    def run(self) -> str:
        """Return the rendered text, or raise TemplateError."""
        for name, position in self._tree.functions.items():
            if name not in self._functions and name not in ("and", "or"):
                line = self._tree.source.count("\n", 0, position) + 1
                message = f'template: :{line}: function "{name}" not defined'
                raise TemplateError(message, position, line)
        self._run_block(self._tree.body, self._data)
        return "".join(self._output)

    def _error(
        self, node: nodes.Node | None, reason: str, kind: type[TemplateError] = TemplateError
    ) -> TemplateError:
        """Return an error located at `node`, or else at the most recently evaluated node."""
        node = node or self._current
        before = self._tree.source[: node.position]
        line = before.count("\n") + 1
        column = node.position - (before.rfind("\n") + 1)
        quoted = str(node)
        if len(quoted) > _LONGEST_QUOTE:
            quoted = quoted[:_LONGEST_QUOTE] + "..."
        place = f":{line}:{column}: executing {quote(self._name)} at <{quoted}>"
        return kind(f"template: {place}: {reason}", node.position, line)

    def _count_step(self, node: nodes.Node, steps: int = 1) -> None:
        self._current = node
        self._steps += steps
        if self._steps > self._limits.steps:
            raise self._error(node, f"more than {self._limits.steps} steps", RenderAbortedError)

    def _enter_level(self, node: nodes.Node) -> None:
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise self._error(node, f"nested deeper than {MAX_DEPTH}")

    def _with_position(self, node: nodes.Node, make: Callable[[], Any]) -> Any:
        """Call `make`, and add the node's position to any TemplateError that it raises."""
        try:
            return make()
        except TemplateError as error:
            raise self._error(node, str(error), RenderAbortedError) from error

    def _run_block(self, block: nodes.Block, dot: Any) -> None:
        self._enter_level(block)
        for statement in block.nodes:
            self._count_step(statement)
            self._run_statement(statement, dot)
        self._depth -= 1

    def _run_statement(self, statement: nodes.Statement, dot: Any) -> None:
        if isinstance(statement, nodes.Text):
            self._with_position(statement, lambda: self._write_text(statement.text))
        elif isinstance(statement, nodes.Action):
            value = self._eval_pipeline(statement.pipeline, dot)
            if not statement.pipeline.variables:
                self._with_position(statement, lambda: self._write_text(self._to_text(value)))
        elif isinstance(statement, nodes.Control):
            self._run_control(statement, dot)
        elif isinstance(statement, nodes.Call):
            self._run_template(statement, dot)
        else:
            raise _Break if statement.keyword == "break" else _Continue

    def _write_text(self, text: str) -> None:
        self._output.append(self._formatter.count_text(text))

    def _to_text(self, value: Any) -> str:
        if isinstance(value, str):
            return str(value)
        return "<no value>" if values.is_nil(value) else self._formatter.format(value)

    def _run_control(self, control: nodes.Control, dot: Any) -> None:
        variables_before = len(self._variables)
        depth = self._depth
        try:
            value = self._eval_pipeline(control.pipeline, dot)
            if control.keyword == "range":
                self._run_range(control, value, dot)
            elif values.is_true(value):
                self._run_block(control.body, value if control.keyword == "with" else dot)
            elif control.otherwise is not None:
                self._run_block(control.otherwise, dot)
        finally:
            self._variables.truncate(variables_before)
            self._depth = depth

    def _run_range(self, control: nodes.Control, value: Any, dot: Any) -> None:
        variables_before = len(self._variables)
        depth = self._depth
        is_empty = True
        for key, item in self._range_items(control, value):
            is_empty = False
            self._count_step(control.body)
            self._range_variables(control.pipeline, key, item)
            try:
                self._run_block(control.body, item)
            except _Break:
                break
            except _Continue:
                continue
            finally:
                self._variables.truncate(variables_before)
                self._depth = depth
        if is_empty and control.otherwise is not None:
            self._run_block(control.otherwise, dot)

    def _range_items(self, control: nodes.Control, value: Any) -> Iterable[tuple[Any, Any]]:
        if values.is_nil(value):
            return ()
        if values.is_sequence(value):
            return zip(count(), values.as_sequence(value), strict=False)
        if values.is_mapping(value):
            return values.sorted_items(values.as_mapping(value))
        if isinstance(value, int) and not isinstance(value, bool):
            if len(control.pipeline.variables) > 1:
                raise self._error(None, f"can't use {value} to iterate over more than one variable")
            return ((number, number) for number in range(value))
        raise self._error(None, f"range can't iterate over {self._to_text(value)}")

    def _range_variables(self, pipeline: nodes.Pipeline, key: Any, item: Any) -> None:
        names = pipeline.variables
        bound = (item,) if len(names) == 1 else (key, item)
        for name, value in zip(names, bound, strict=False):
            if pipeline.is_assignment:
                self._variables.assign(name, value)
            else:
                self._variables.declare(name, value)

    def _run_template(self, call: nodes.Call, dot: Any) -> None:
        body = self._tree.definitions.get(call.name)
        if body is None:
            raise self._error(call, f"template {quote(call.name)} not defined")
        value = values.MISSING if call.pipeline is None else self._eval_pipeline(call.pipeline, dot)
        variables, self._variables = self._variables, Scope(value)
        name, self._name = self._name, call.name
        self._enter_level(call)
        self._run_block(body, value)
        self._depth -= 1
        self._variables, self._name = variables, name

    def _eval_pipeline(self, pipeline: nodes.Pipeline, dot: Any) -> Any:
        self._enter_level(pipeline)
        value: Any = _NOTHING
        for command in pipeline.commands:
            value = self._eval_command(command, dot, value)
        self._depth -= 1
        is_range = len(pipeline.variables) > 1
        for name in pipeline.variables if not is_range else ():
            if pipeline.is_assignment:
                self._variables.assign(name, value)
            else:
                self._variables.declare(name, value)
        return value

    def _eval_command(self, command: nodes.Command, dot: Any, final: Any) -> Any:
        first = command.operands[0]
        self._count_step(first)
        if isinstance(first, nodes.Function):
            return self._eval_call(command, first, dot, final)
        has_arguments = len(command.operands) > 1 or final is not _NOTHING
        if isinstance(first, nodes.Field):
            return self._eval_chain(dot, dot, first.names, command, final)
        if isinstance(first, nodes.Variable):
            value = self._get_variable(first)
            if first.names:
                return self._eval_chain(dot, value, first.names, command, final)
        elif isinstance(first, nodes.Chain):
            value = self._eval_operand(first.operand, dot)
            return self._eval_chain(dot, value, first.names, command, final)
        elif isinstance(first, nodes.Nil):
            raise self._error(first, "nil is not a command")
        elif isinstance(first, nodes.Pipeline):
            value = self._eval_pipeline(first, dot)
        else:
            value = first.value if isinstance(first, nodes.Constant) else dot
        if has_arguments:
            raise self._error(first, f"can't give argument to non-function {first}")
        return value

    def _eval_operand(self, operand: nodes.Operand, dot: Any) -> Any:
        self._count_step(operand)
        if isinstance(operand, nodes.Dot):
            return dot
        if isinstance(operand, nodes.Constant):
            return operand.value
        if isinstance(operand, nodes.Nil):
            return None
        if isinstance(operand, nodes.Pipeline):
            return self._eval_pipeline(operand, dot)
        command = nodes.Command(operand.position, (operand,))
        return self._eval_command(command, dot, _NOTHING)

    def _get_variable(self, node: nodes.Variable) -> Any:
        if node.name not in self._variables:
            raise self._error(node, f"undefined variable: {node.name}")
        return self._variables[node.name]

    def _eval_chain(
        self, dot: Any, value: Any, names: tuple[str, ...], command: nodes.Command, final: Any
    ) -> Any:
        """Evaluate a chain of fields such as `.A.B`, passing any arguments to the last one."""
        self._count_step(self._current, len(names) - 1)
        of_map = False
        for name in names[:-1]:
            value = self._eval_field(value, name, (), of_map=of_map)
            of_map = True
        arguments = [self._eval_operand(operand, dot) for operand in command.operands[1:]]
        if final is not _NOTHING:
            arguments.append(final)
        if arguments:
            self._current = command.operands[0]
        return self._eval_field(value, names[-1], arguments, of_map=of_map)

    def _eval_field(self, value: Any, name: str, arguments: Iterable[Any], *, of_map: bool) -> Any:
        if value is values.MISSING:
            if self._strict:
                raise self._error(None, f"nil data; no entry for key {quote(name)}")
            return values.MISSING
        if value is None:
            raise self._error(None, f"nil pointer evaluating interface {{}}.{name}")
        if isinstance(value, values.Stringer) and name in value.methods:
            return self._call_method(name, value.methods[name], [value], list(arguments))
        if not values.is_mapping(value):
            kind = "interface {}" if of_map else values.type_name(value)
            raise self._error(None, f"can't evaluate field {name} in type {kind}")
        is_open = isinstance(value, values.TextMap) and not isinstance(value, values.StrictTextMap)
        absent = values.MISSING if is_open else self._absent.get(name, values.MISSING)
        found = values.as_mapping(value).get(name, absent)
        if callable(found):
            return self._call_method(name, found, [], list(arguments))
        if arguments:
            raise self._error(None, f"{name} is not a method but has arguments")
        if found is values.MISSING and self._strict and not is_open:
            raise self._error(None, f"map has no entry for key {quote(name)}")
        return found

    def _call_method(
        self, name: str, method: Callable[..., Any], own: list[Any], arguments: list[Any]
    ) -> Any:
        """Call a method from a template. `own` holds the receiver, if there is one."""
        want = len(signature(method).parameters) - len(own)
        if len(arguments) != want:
            reason = f"wrong number of args for {name}: want {want} got {len(arguments)}"
            raise self._error(None, reason)
        for argument in arguments:
            if not isinstance(argument, str):
                reason = f"wrong type for value; expected string; got {values.type_name(argument)}"
                raise self._error(None, reason)
        return self._safe_call(None, name, method, (*own, *arguments))

    def _eval_call(self, command: nodes.Command, node: nodes.Function, dot: Any, final: Any) -> Any:
        if node.name in ("and", "or"):
            return self._short_circuit(command, node, dot, final)
        function = self._functions[node.name]
        operands = command.operands[1:]
        if function.signature is not None:
            self._check_count(node, function.signature, len(operands) + (final is not _NOTHING))
        arguments: list[Any] = []
        for index, operand in enumerate(operands):
            value = self._eval_operand(operand, dot)
            arguments.append(self._check_arg(operand, function, index, value))
        if final is not _NOTHING:
            arguments.append(self._check_arg(node, function, len(operands), final))
        return self._safe_call(command, node.name, function.call, arguments)

    def _safe_call(
        self,
        node: nodes.Node | None,
        name: str,
        function: Callable[..., Any],
        arguments: Sequence[Any],
    ) -> Any:
        length = sum(len(argument) for argument in arguments if isinstance(argument, Sized))
        self._count_step(self._current, length // _CHARACTERS_PER_STEP)
        try:
            return function(*arguments)
        except TemplateError as error:
            raise self._error(node, str(error), RenderAbortedError) from error
        except Exception as error:
            reason = f"error calling {name}: {_one_line(error)}"
            raise self._error(node, reason, RenderAbortedError) from error

    def _short_circuit(
        self, command: nodes.Command, node: nodes.Function, dot: Any, final: Any
    ) -> Any:
        """Evaluate `and` or `or` with short-circuiting."""
        operands = command.operands[1:]
        if not operands and final is _NOTHING:
            raise self._error(node, f"wrong number of args for {node.name}: want at least 1 got 0")
        value: Any = None
        for operand in operands:
            value = self._eval_operand(operand, dot)
            if values.is_true(value) == (node.name == "or"):
                return value
        return value if final is _NOTHING else final

    def _check_count(self, node: nodes.Node, signature: Signature, got: int) -> None:
        want = signature.required
        if got >= want and (signature.variadic or got <= want):
            return
        least = "at least " if signature.variadic else ""
        raise self._error(node, f"wrong number of args for {node}: want {least}{want} got {got}")

    def _check_arg(self, node: nodes.Operand, function: GoFunction, index: int, value: Any) -> Any:
        """Check an argument against the function's signature, converting MISSING to None."""
        value = None if value is values.MISSING else value
        if function.signature is None:
            return value
        kind = function.signature.kind_at(index)
        if kind == "a" or _is_kind(value, kind):
            return value
        wanted = _KINDS[kind]
        if isinstance(node, nodes.Constant) and kind == "l":
            raise self._error(node, f"can't handle {node} for arg of type {wanted}")
        if isinstance(node, nodes.Constant):
            raise self._error(node, f"expected {_kind_name(wanted)}; found {node}")
        if isinstance(node, nodes.Nil):
            raise self._error(node, f"cannot assign nil to {wanted}")
        if values.is_nil(value):
            raise self._error(node, f"invalid value; expected {wanted}")
        raise self._error(
            node, f"wrong type for value; expected {wanted}; got {values.type_name(value)}"
        )


def _one_line(error: Exception) -> str:
    return " ".join(str(error).split()) or type(error).__name__


def _kind_name(wanted: str) -> str:
    return "integer" if wanted == "int" else wanted


def _is_kind(value: Any, kind: str) -> bool:
    if kind == "s":
        return isinstance(value, str)
    if kind == "l":
        return values.is_sequence(value)
    return isinstance(value, int) and not isinstance(value, bool)
