"""Converts the kernel's CPU architecture names to Go's names, which image manifests use."""

_GO_NAMES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}


def go_architecture(machine: str) -> str:
    """Convert the output of `uname -m`, such as "x86_64", to Go's name, such as "amd64"."""
    return _GO_NAMES.get(machine, machine)
