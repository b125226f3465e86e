"""Run the external programs that configure networking, such as `ip` and `iptables`."""

import subprocess

from swarm.model.limits import HANG_TIMEOUT_S


def run_program(*command: str, stdin: str = "") -> str:
    """Run a command and return its output. Raise OSError if it is missing, fails or hangs."""
    try:
        done = subprocess.run(
            command,
            input=stdin,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=HANG_TIMEOUT_S,
            check=False,
            # Use a new session so that Ctrl-C doesn't reach daemons started by the command.
            start_new_session=True,
        )
    except FileNotFoundError:
        raise OSError(f"the program `{command[0]}` is not installed") from None
    except subprocess.TimeoutExpired:
        raise OSError(f"`{' '.join(command)}` didn't end within {HANG_TIMEOUT_S:.0f} s") from None
    if done.returncode != 0:
        reason = " ".join(done.stderr.split()) or f"exit code {done.returncode}"
        raise OSError(f"`{' '.join(command)}` failed: {reason}")
    return done.stdout
