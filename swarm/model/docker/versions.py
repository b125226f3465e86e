"""The versions and names with which the Engine API introduces itself to Docker's clients."""

from swarm.version import VERSION

# Docker 29's newest API version, and the oldest that Docker 25 to 28 accept. All versions get the
# same JSON, because clients ignore fields that they don't know.
API_VERSION, MIN_API_VERSION = "1.55", "1.24"
# Tools compare the server's version with Docker's releases to decide which features they can use.
SERVER_VERSION = f"29.0.0+swarm.{VERSION}"
PLATFORM_NAME = "Swarm"
