"""Let a fake manager reject a call as a real one does, with the error's kind."""

from typing import Any

import grpc

from swarm.model.calls.rejections import ErrorKind, Rejection, trailers_of


def reject(context: Any, code: grpc.StatusCode, message: str, kind: str, subject: str = "") -> Any:
    context.set_trailing_metadata(trailers_of(Rejection(message, kind=kind, subject=subject)))
    return context.abort(code, message)


def reject_as_missing(context: Any, subject: str) -> Any:
    code, kind = grpc.StatusCode.NOT_FOUND, ErrorKind.NO_SUCH_OBJECT
    return reject(context, code, f"{subject} not found", kind, subject)


def reject_as_in_use(context: Any, message: str) -> Any:
    return reject(context, grpc.StatusCode.FAILED_PRECONDITION, message, ErrorKind.IN_USE)
