"""The exception raised by operations on a local cluster."""


class LocalError(Exception):
    """An operation on a local cluster failed. The message says why and what to do."""
