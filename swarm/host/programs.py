"""Run a short external program, such as `ip` or `losetup`."""

import subprocess
from asyncio.subprocess import Process
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from swarm.model.limits import HANG_TIMEOUT_S
from swarm.model.quoting import join_words


class ProgramFailed(OSError):  # noqa: N818 - like RuntimeFailed
    """A program has ended with an error, and has printed `stderr`."""

    def __init__(self, message: str, stderr: str) -> None:
        super().__init__(message)
        self.stderr = stderr


def run_program(
    *command: str,
    stdin: str = "",
    executable: str | None = None,
    timeout_s: float | None = HANG_TIMEOUT_S,
) -> str:
    """Run a command and return its output. Raise OSError if it is missing, fails or hangs."""
    try:
        done = subprocess.run(
            command,
            executable=executable,
            input=stdin,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=timeout_s,
            check=False,
            # Use a new session so that Ctrl-C doesn't reach daemons started by the command.
            start_new_session=True,
        )
    except FileNotFoundError:
        raise OSError(f"the program `{command[0]}` is not installed") from None
    except subprocess.TimeoutExpired:
        raise OSError(f"`{join_words(command)}` didn't end within {timeout_s:.0f} s") from None
    if done.returncode != 0:
        reason = " ".join(done.stderr.split()) or f"exit code {done.returncode}"
        raise ProgramFailed(f"`{join_words(command)}` failed: {reason}", done.stderr)
    return done.stdout


@asynccontextmanager
async def kill_on_exit(process: Process) -> AsyncGenerator[None]:
    """If the process still runs when the block ends, kill it and wait for its end."""
    try:
        yield
    finally:
        if process.returncode is None:
            process.kill()
            await process.communicate()
