"""A proxy's refresh gets to its end if the managers stop answering in the middle of it."""

import json
from unittest.mock import Mock

import pytest

from swarm.client import NotFoundError
from swarm.client.errors import UnavailableError
from swarm.gateways.engine_api.last_answers import ANSWERS_MAX, LastAnswers
from swarm.gateways.engine_api.protocol import Request
from swarm.gateways.engine_api.recent import use_recent_lists

NO_QUORUM = UnavailableError("The cluster has no leader.")
OF_WEB = {"service": ["web"], "desired-state": ["running"]}


def route_to(path, *answers):
    """Return a function that calls the route. The managers give these answers in turn."""
    managers = Mock(side_effect=answers)
    handler = use_recent_lists(dict.fromkeys(("/tasks", "/nodes", "/nodes/{id}"), managers))[path]
    return lambda node="n1", **filters: handler(
        Request(Mock(), {"id": node}, {"filters": json.dumps(filters)}, {}, {})
    )


def test_tasks_of_a_service_are_repeated_only_in_an_outage():
    ask = route_to("/tasks", [{"ID": "a"}], [{"ID": "b"}], NO_QUORUM, [{"ID": "c"}])
    assert [ask(**OF_WEB)[0]["ID"] for _ in range(4)] == ["a", "b", "b", "c"]


def test_node_is_repeated_but_not_for_another_node():
    ask = route_to("/nodes/{id}", {"ID": "n1"}, NO_QUORUM, NO_QUORUM)
    assert ask() == ask() == {"ID": "n1"}
    with pytest.raises(UnavailableError):
        ask("n2")


def test_other_lists_of_tasks_report_the_outage():
    ask = route_to("/tasks", [{"ID": "a"}], NO_QUORUM)
    ask(service=["web"])
    with pytest.raises(UnavailableError):
        ask(service=["web"])


def test_stopped_tasks_do_not_return_in_an_outage():
    ask = route_to("/tasks", [{"ID": "a"}], [], NO_QUORUM)
    assert ask(**OF_WEB) != ask(**OF_WEB) == []
    with pytest.raises(UnavailableError):
        ask(**OF_WEB)


def test_removed_node_does_not_return_in_an_outage():
    ask = route_to("/nodes/{id}", {"ID": "n1"}, NotFoundError("node n1 not found"), NO_QUORUM)
    ask()
    with pytest.raises(NotFoundError):
        ask()
    with pytest.raises(UnavailableError):
        ask()


def test_answer_that_was_renewed_longest_ago_makes_room():
    answers, fail = LastAnswers(), Mock(side_effect=NO_QUORUM)
    for number in (*range(ANSWERS_MAX), 0, ANSWERS_MAX):
        answers.ask(str(number), lambda: [{}])
    assert answers.ask("0", fail) == answers.ask("2", fail) == [{}]
    with pytest.raises(UnavailableError):
        answers.ask("1", fail)
