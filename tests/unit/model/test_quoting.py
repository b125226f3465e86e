"""A shell or a Compose file reads a quoted text as it was meant."""

import pytest
from grpc import StatusCode

from swarm import api
from swarm.client.channel import CallError
from swarm.client.connection import from_rpc_error
from swarm.client.operations.stacks.stacks import load_stack
from swarm.manager.core.datasets.coverage import advise_on_backup
from swarm.manager.core.errors import InvalidRequest
from swarm.model.quoting import join_words, quote_operand, quote_path, quote_word, quote_yaml
from tests.support.pasting import AWKWARD_NAMES, paste


def test_shell_reads_words_as_they_are():
    words = [*AWKWARD_NAMES, "", "~/x", "ssh://root@[::1]:22", "a\nb"]
    assert paste(join_words(words)) == words


@pytest.mark.parametrize("name", AWKWARD_NAMES)
def test_only_a_leading_home_is_expanded(name):
    paths = ["~", f"~/{name}", f"./~/{name}", f"~root/{name}"]
    wanted = ["/home/anna", f"/home/anna/{name}", *paths[2:]]
    assert paste(" ".join(map(quote_path, paths))) == wanted


def test_operand_with_a_dash_ends_the_flags():
    assert paste(quote_operand("-my node")) == ["--", "-my node"]
    assert quote_operand("n-1") == "n-1"


def test_compose_file_reads_values_as_they_are(tmp_path):
    texts = [*AWKWARD_NAMES, "*.example.com:80", "a.com/x,y]", "a: b", "a:", "No", "null", "1.10"]
    file = tmp_path / "compose.yaml"
    command = ", ".join(map(quote_yaml, texts))
    file.write_text(f"services: {{web: {{image: x, command: [{command}]}}}}", encoding="utf-8")
    assert load_stack("shop", str(file)).services[0].task.container.args == texts


@pytest.mark.parametrize("name", AWKWARD_NAMES)
def test_managers_advice_reaches_the_user_unchanged(name):
    sent = InvalidRequest(f"Run this: {quote_word(name)}").message
    received = from_rpc_error(CallError(StatusCode.INVALID_ARGUMENT, sent)).reason
    assert paste(received) == ["Run", "this:", name]


def test_suggested_label_is_one_word():
    advice = advise_on_backup(api.Coverage(name="/run/anna's app"))
    label = advice.removeprefix("Add the label ").removesuffix(" and a backup target.")
    assert [word.partition("=")[2] for word in paste(label)] == ["/run/anna's app"]
