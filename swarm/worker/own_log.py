"""Sets up the agent's own log, in which a traceback must mean a bug."""

import logging

import grpc.aio


def set_up_logging(level: str) -> None:
    handler = logging.StreamHandler()
    handler.addFilter(is_worth_logging)
    form = "%(asctime)s %(levelname)s %(name)s: %(message)s"
    logging.basicConfig(level=level.upper(), format=form, handlers=[handler])


def is_worth_logging(record: logging.LogRecord) -> bool:
    """Return False if a library only complains that the other end has stopped reading."""
    match record.exc_info and record.exc_info[1]:
        case BrokenPipeError():
            # Python 3.11.2 reports this when it collects a child's pipe, although we handle it.
            return not record.getMessage().startswith("Future exception was never")
        case grpc.aio.InternalError():
            # A stream's write can fail before gRPC notices that the caller has hung up.
            return not record.name.startswith("grpc.")
        case _:
            return True
