"""Show a problem in the same way in messages and in swarmctl."""

from collections.abc import Sequence

from swarm import api


def describe_problem(problem: api.Problem, *, is_brief: bool = False) -> str:
    """Return a line such as "Node n2: This node went down."."""
    text = problem.summary if is_brief else problem.text
    if problem.subject == "stack":
        return text  # It begins with the stack's name.
    name = "" if problem.subject == "cluster" else f" {problem.name}"
    return f"{problem.subject.capitalize()}{name}: {text}"


def drop_effects(problems: Sequence[api.Problem]) -> list[api.Problem]:
    """Leave out each problem whose cause is in the list, because the cause mentions it."""
    ids = {problem.id for problem in problems}
    return [problem for problem in problems if problem.cause_id not in ids]
