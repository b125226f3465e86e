"""The names of CPU architectures. The kernel and Go, which images use, spell them differently."""

_GO_NAMES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}


def go_architecture(machine: str) -> str:
    """Return Go's name for the output of `uname -m`."""
    return _GO_NAMES.get(machine, machine)
