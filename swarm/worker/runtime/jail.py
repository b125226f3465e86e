"""Confines a helper process before it touches files or packets that a stranger controls.

After a chroot, every path belongs to the image or container, including the paths of Python's own
modules. Loading one would run a stranger's code as root (CVE-2019-14271). This module is the only
place that calls chroot. It imports little, because helpers should start quickly.
"""

from __future__ import annotations

import ctypes
import errno
import importlib
import os
import resource
import sys
import warnings
from collections.abc import Callable, Collection
from contextlib import suppress

from swarm.model.containers.oom_scores import HELPER_OOM_SCORE

# The helpers' exit codes tell their callers what went wrong.
EXIT_NOT_FOUND, EXIT_REFUSED, EXIT_NO_ROOM = 3, 4, 5

# These numbers are from linux/capability.h.
CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_FOWNER, CAP_FSETID = 0, 1, 3, 4
CAP_MKNOD, CAP_SETFCAP = 27, 31
# CAP_DAC_READ_SEARCH would be enough, but it allows open_by_handle_at(2), which leaves a chroot.
READ_FILES = (CAP_DAC_OVERRIDE,)
WRITE_FILES = (*READ_FILES, CAP_CHOWN, CAP_FOWNER, CAP_FSETID, CAP_MKNOD)

# A helper needs about 1 KiB for each file that it has to remember.
MEMORY_BYTES_MAX = 1 << 30
_ERROR_LENGTH_MAX = 500
_NOBODY = 65534
_PR_SET_DUMPABLE, _PR_SET_NO_NEW_PRIVS = 4, 38
_CAPABILITY_VERSION_3 = 0x20080522
# Python raises these audit events before it runs new code, loads a library or starts a program.
_FORBIDDEN_EVENTS = frozenset({
    "import", "compile", "exec", "marshal.loads", "ctypes.dlopen", "socket.getaddrinfo",
    "os.exec", "os.posix_spawn", "os.system", "subprocess.Popen",
})  # fmt: skip

_libc = ctypes.CDLL(None, use_errno=True)


def command_for(module: str, *arguments: str) -> list[str]:
    """Return the command that runs a module's `main` through `run_helper`."""
    # Python starts faster with -I -S, but then packages have to be added to sys.path by hand.
    package_root = __file__.rsplit("/", __name__.count(".") + 1)[0]
    folders = [package_root, *(path for path in sys.path if path.endswith("-packages"))]
    program = (
        f"import sys; sys.path += {folders!r}; from {__name__} import run_helper; "
        f"run_helper({module!r})"
    )
    return [sys.executable, "-I", "-S", "-c", program, *arguments]


def run_helper(module: str) -> None:
    """Call a module's `main` with limited memory and without imports, and exit.

    Any exception becomes one line on stderr. Python's own handlers never run, because they import
    modules and read source files.
    """
    status = EXIT_REFUSED
    try:
        _, hard = resource.getrlimit(resource.RLIMIT_DATA)
        if hard == resource.RLIM_INFINITY or hard > MEMORY_BYTES_MAX:
            resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
        # Don't inherit swarmd's protection from the kernel's OOM killer.
        with suppress(OSError), open("/proc/self/oom_score_adj", "w") as score:  # noqa: PTH123
            score.write(str(HELPER_OOM_SCORE))
        # Looking up a user's name would make glibc load libraries. tarfile manages without.
        sys.modules.update(pwd=None, grp=None)  # pyright: ignore
        main = importlib.import_module(module).main
        _stop_loading_code()
        main()
        sys.stdout.flush()
        status = 0
    except BaseException as error:
        if isinstance(error, FileNotFoundError):
            status = EXIT_NOT_FOUND
        elif getattr(error, "errno", None) == errno.ENOSPC:
            status = EXIT_NO_ROOM
        why = getattr(error, "strerror", None) or str(error) or type(error).__name__
        line = "".join(each if each.isprintable() else " " for each in why[:_ERROR_LENGTH_MAX])
        os.write(sys.stderr.fileno(), line.encode())
    finally:
        os._exit(status)


def enter(
    root: str, capabilities: Collection[int], mount: Callable[[], None] | None = None
) -> None:
    """Chroot into a folder, and keep only the given capabilities. Call this from `run_helper`.

    `mount` is called in the chroot, with all capabilities and the previous working directory.
    """
    assert not sys.meta_path, "the process can still load code"
    os.chroot(root)
    if mount is not None:
        mount()
    drop_capabilities(capabilities)


def _stop_loading_code() -> None:
    """Make every later import fail, including those that the standard library does by itself."""
    warnings.simplefilter("ignore")
    sys.unraisablehook = lambda _: None
    sys.meta_path.clear()
    sys.path.clear()
    sys.addaudithook(_refuse_code)


def _refuse_code(event: str, _: object) -> None:
    if event in _FORBIDDEN_EVENTS:
        raise ImportError(f"{event} is forbidden among foreign files")


def drop_capabilities(keep: Collection[int] = ()) -> None:
    """Move to the root folder, and give up all other capabilities forever."""
    os.chdir("/")
    _check_call(_libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
    _check_call(_libc.prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0))
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    # These are the effective, permitted and inheritable sets of capabilities 0-31, then of 32-63.
    sets = (ctypes.c_uint32 * 6)()
    _check_call(_libc.capget(header, sets))
    kept = sets[1] & sum(1 << number for number in set(keep))
    _check_call(_libc.capset(header, (ctypes.c_uint32 * 6)(kept, kept)))


def become_nobody() -> None:
    """Give up root's user, groups and capabilities."""
    # A user namespace may have no other user than root.
    with suppress(OSError):
        os.setgroups([])
        os.setgid(_NOBODY)
        os.setuid(_NOBODY)
    drop_capabilities()


def _check_call(result: int) -> None:
    if result != 0:
        raise OSError(f"can't drop privileges: {os.strerror(ctypes.get_errno())}")
