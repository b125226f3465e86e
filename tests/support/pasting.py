"""Paste our advice into a real shell."""

import subprocess

AWKWARD_NAMES = (
    "my data", "two  spaces", "anna's", 'say "hi"', "cost$1", "a;b", "a&b", "(old)", "a`b`",
    "back\\slash", "*", "-rf", "#1", "данные",
)  # fmt: skip


def paste(text: str, home: str = "/home/anna") -> list[str]:
    """Return the words that a shell makes of the text. It finds no program to run."""
    done = subprocess.run(
        ["/bin/sh", "-c", f"printf '%s\\0' {text}"],
        env={"PATH": "/nonexistent", "HOME": home},
        capture_output=True,
        check=True,
    )
    return done.stdout.decode().split("\0")[:-1]
