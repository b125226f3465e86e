"""Programs read an error's fields, and the words only of a node that runs 0.4.0."""

import errno

import grpc.aio
import pytest

from swarm.images.room import NoRoom, is_disk_full_error
from swarm.manager.core.errors import not_found, rejection_error, result_of
from swarm.model.calls.rejections import ErrorKind, Rejection, rejection_of, trailers_of


def receive(message: str, trailers=()) -> Rejection:
    code, nothing = grpc.StatusCode.UNKNOWN, grpc.aio.Metadata()
    return rejection_of(grpc.aio.AioRpcError(code, nothing, grpc.aio.Metadata(*trailers), message))


@pytest.mark.parametrize(
    ("message", "kind"),
    [
        ("service web not found", ErrorKind.NO_SUCH_OBJECT),
        ("secret key already exists. Choose another name.", ErrorKind.NAME_TAKEN),
        ("node a is ambiguous (2 matches found based on name). Use the id.", ErrorKind.AMBIGUOUS),
        ("secret 'key' is in use by the following service: web.", ErrorKind.IN_USE),
        ("network n1 is in use by a stack's earlier release", ErrorKind.IN_USE),
        ("This node is not a swarm manager. Worker nodes can't be used", ErrorKind.ON_A_WORKER),
        ("This node is not a swarm manager. Use `swarmctl init`", ErrorKind.NOT_IN_A_SWARM),
        ("This node is no longer a manager. Use another manager.", ErrorKind.NO_LONGER_A_MANAGER),
        ("This node was removed from the swarm. Run", ErrorKind.NODE_REMOVED),
        ("Another machine has resumed this node.", ErrorKind.NODE_DISPLACED),
    ],
)
def test_words_count_only_if_no_kind_was_sent(message: str, kind: ErrorKind) -> None:
    assert receive(message).kind == kind
    assert receive(message, trailers_of(ValueError(message))).kind == ErrorKind.OTHER


def test_long_subject_fits_into_the_trailers() -> None:
    trailers = trailers_of(Rejection("no", subject="€" * 9000))
    assert sum(len(value) for _, value in trailers) < 1000
    assert receive("no", trailers).subject.startswith("€€")


def test_recorded_rejection_keeps_its_fields() -> None:
    repeated = rejection_error(result_of(not_found("service", "web")))
    assert (repeated.kind, repeated.subject) == (ErrorKind.NO_SUCH_OBJECT, "service web")


@pytest.mark.parametrize(
    ("cause", "is_full"),
    [
        (NoRoom("any words"), True),
        (Rejection("any words", kind=ErrorKind.DISK_FULL), True),
        (Rejection("write /var/lib/docker: no space left on device"), True),
        (OSError(errno.EIO, "this disk has no room"), False),
    ],
)
def test_full_disk_is_found_behind_another_error(cause: Exception, is_full: bool) -> None:
    error = Rejection("cannot load the image")
    error.__context__ = cause
    assert is_disk_full_error(error) == is_full
