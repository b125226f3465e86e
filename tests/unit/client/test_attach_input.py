"""A user's input keeps its order, and travels in few messages."""

from swarm import api
from swarm.client.attach_input import InputQueue


def test_waiting_data_is_joined_up_to_the_next_message() -> None:
    inputs, size = InputQueue(), api.AttachInput(size=api.TerminalSize(rows=1))
    for item in (b"a", b"b", size, b"c", None):
        inputs.put(item)
    expected = [api.AttachInput(stdin=b"ab"), size, api.AttachInput(stdin=b"c")]
    assert list(inputs.iter_messages()) == expected


def test_single_key_does_not_wait_for_more() -> None:
    inputs = InputQueue()
    inputs.put(b"a")
    assert next(inputs.iter_messages()).stdin == b"a"
