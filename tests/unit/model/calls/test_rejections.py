"""Programs read an error's fields, and never its words."""

import errno

import grpc.aio
import pytest

from swarm.images.room import NoRoom, is_disk_full_error
from swarm.manager.core.errors import not_found, rejection_error, result_of
from swarm.model.calls.rejections import ErrorKind, Rejection, rejection_of, trailers_of


def receive(message: str, trailers=()) -> Rejection:
    code, nothing = grpc.StatusCode.UNKNOWN, grpc.aio.Metadata()
    return rejection_of(grpc.aio.AioRpcError(code, nothing, grpc.aio.Metadata(*trailers), message))


def test_only_the_trailers_give_an_error_its_kind() -> None:
    error = not_found("service", "web")
    assert receive(str(error), trailers_of(error)).kind == ErrorKind.NO_SUCH_OBJECT
    assert receive(str(error)).kind == ErrorKind.OTHER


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
