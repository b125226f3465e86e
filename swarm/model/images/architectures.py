"""Converts the kernel's CPU architecture names to Go's names, which image manifests use."""

_GO_NAMES = {
    "x86_64": "amd64",
    "i686": "386",
    "aarch64": "arm64",
    "armv6l": "arm",
    "armv7l": "arm",
    "armv8l": "arm",
    "loongarch64": "loong64",
}


def go_architecture(machine: str) -> str:
    """Convert the output of `uname -m`, such as "x86_64", to Go's name, such as "amd64"."""
    return _GO_NAMES.get(machine, machine)
