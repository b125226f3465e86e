"""Show a problem in the same way in messages and in swarmctl."""

from swarm import api


def describe_problem(problem: api.Problem) -> str:
    """Return a line such as "Node n2: This node went down."."""
    name = "" if problem.subject == "cluster" else f" {problem.name}"
    return f"{problem.subject.capitalize()}{name}: {problem.text}"
