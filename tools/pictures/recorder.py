"""Type the commands of a scenario into a real shell and write an asciicast of it."""

from __future__ import annotations

import fcntl
import json
import os
import pty
import select
import struct
import termios
import time
from pathlib import Path

_DONE = "\x1b]9;done\x07"  # The shell prints this marker when a command has finished.
_SILENCE_MAX_S = 120
_SHOWN_PAUSE_MAX_S = 1.5
_KEY_S, _LINE_S = 0.03, 0.4
_LAST_PICTURE_S = 4.0


class Recorder:
    """Runs bash in a pseudo-terminal and records its output with timestamps."""

    def __init__(self, columns: int, rows: int) -> None:
        self._size = (columns, rows)
        self._events: list[tuple[float, str, str]] = []
        self._clock_s = 0.0
        self._pid, self._shell = pty.fork()
        if self._pid == 0:
            os.environ.update(PS1="", PS2="", TERM="xterm-256color", COLUMNS=str(columns))
            os.execvp("bash", ["bash", "--norc", "--noprofile", "--noediting"])
        size = struct.pack("HHHH", rows, columns, 0, 0)
        fcntl.ioctl(self._shell, termios.TIOCSWINSZ, size)
        self._run_command("stty -echo", is_hidden=True)

    def play(self, scenario: str) -> None:
        """Type and run each line of a scenario.

        `@ COMMAND` runs without being shown, `# TEXT` is shown but not run, and an empty line adds
        a pause.
        """
        for line in scenario.splitlines():
            if line.startswith("@ "):
                self._run_command(line[2:], is_hidden=True)
                continue
            if not line:
                self._add_frame("\r\n", 2 * _LINE_S)
                continue
            self._add_frame("\x1b[32m$\x1b[0m ", _LINE_S)
            for key in line:
                self._add_frame(key, _KEY_S)
            self._add_frame("\r\n", _LINE_S)
            if not line.startswith("#"):
                self._run_command(line)
        self._add_frame("", _LAST_PICTURE_S)

    def write(self, file: Path) -> None:
        """Write the recording as an asciicast, version 2."""
        columns, rows = self._size
        header = {"version": 2, "width": columns, "height": rows}
        file.write_text("".join(json.dumps(row) + "\n" for row in (header, *self._events)))

    def close(self) -> None:
        os.close(self._shell)
        os.waitpid(self._pid, 0)

    def _run_command(self, command: str, *, is_hidden: bool = False) -> None:
        os.write(self._shell, f"{command}\nprintf '\\033]9;done\\007'\n".encode())
        output, last = "", time.monotonic()
        while _DONE not in output:
            if not select.select([self._shell], [], [], _SILENCE_MAX_S)[0]:
                raise TimeoutError(f"{command!r} printed nothing for {_SILENCE_MAX_S} s")
            chunk, now = os.read(self._shell, 65536).decode(errors="replace"), time.monotonic()
            output += chunk
            if not is_hidden and chunk != _DONE:
                self._add_frame(chunk.replace(_DONE, ""), min(now - last, _SHOWN_PAUSE_MAX_S))
            last = now

    def _add_frame(self, text: str, after_s: float) -> None:
        self._clock_s += after_s
        self._events.append((round(self._clock_s, 3), "o", text))
