"""The failures that a node reports to its user as a message, without a traceback."""

from swarm.host.disk import CorruptFileError, FatalDiskError, NoSpaceError
from swarm.model.calls.rejections import Rejection
from swarm.security.errors import SecurityError


class NodeError(Rejection):
    """This node can't fulfil a request. The message tells the user what to do."""


class AddressError(NodeError):
    """An address is invalid or can't be resolved. The message says what to use instead."""


class JoinError(NodeError):
    """A request to the managers failed. The message tells the user what to do."""


class ListenError(NodeError):
    """The node can't listen on an address. The message tells the user what to do."""


class StateError(NodeError):
    """The state folder is unusable. The message says how to recover."""


class StateFormatError(StateError):
    """Another version has written the state folder, so starting again wouldn't help."""


DISK_ERRORS = (CorruptFileError, FatalDiskError, NoSpaceError, OSError)
EXPECTED_ERRORS = (NodeError, SecurityError, *DISK_ERRORS)
