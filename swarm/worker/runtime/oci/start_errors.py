"""Translation of runc's and crun's start errors into Docker's messages and exit codes."""

from __future__ import annotations

import re

from swarm.worker.runtime.port import RuntimeFailed

# runc logs `time="…" level=error msg="runc run failed: …"`, while crun writes plain text with an
# optional timestamp.
_LOGRUS = re.compile(r'\blevel=\w+ msg="((?:[^"\\]|\\.)*)"')
_CRUN_MISSING = re.compile(r"executable file [`'\"]?(.+?)[`'\"]? not found in \$PATH.*")
# These prefixes are stripped from error messages, because they only describe runc's internals.
_PREFIXES = (
    "runc run failed: ",
    "exec failed: ",
    "unable to start container process: ",
    "error during container init: ",
)
# Like Docker (moby daemon/errors.go), map these messages to the exit codes that a shell uses.
_NOT_EXECUTABLE = ("permission denied", "is a directory", "exec format error")
_NOT_FOUND = ("executable file not found", "no such file or directory", "not a directory")
EXIT_NOT_EXECUTABLE = 126
EXIT_NOT_FOUND = 127
EXIT_NOT_STARTED = 128


def start_failure(line: str) -> RuntimeFailed:
    """Convert the OCI runtime's last line of output into an error with an exit code."""
    logged = _LOGRUS.search(line)
    text = re.sub(r"\\(.)", r"\1", logged[1]) if logged else line
    for place in _PREFIXES:
        text = text.removeprefix(place)
    text = _CRUN_MISSING.sub(r'exec: "\1": executable file not found in $PATH', text)
    lower = text.lower()
    if any(words in lower for words in _NOT_EXECUTABLE):
        return RuntimeFailed(text, EXIT_NOT_EXECUTABLE)
    if any(words in lower for words in _NOT_FOUND):
        return RuntimeFailed(text, EXIT_NOT_FOUND)
    return RuntimeFailed(text, EXIT_NOT_STARTED)
