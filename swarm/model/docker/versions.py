"""The versions and names with which the Engine API introduces itself to Docker's clients."""

from swarm.version import VERSION

# Docker 29's newest API version, and the oldest that Docker 25 to 28 accept. All versions get the
# same JSON, because clients ignore fields that they don't know.
API_VERSION, MIN_API_VERSION = "1.55", "1.24"
PLATFORM_NAME = "Swarm"


def engine_version(our_version: str = VERSION) -> str:
    """Return our version as a build of Docker 29, because tools choose their features by it."""
    return f"29.0.0+swarm.{our_version}"
