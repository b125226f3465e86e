"""Make this Python process resemble one on macOS, by removing the names that only Linux has."""

import importlib
import re
import sys
import sysconfig
import urllib.request  # noqa: F401 - on macOS it would import a module that Linux lacks

# These follow the notes on availability in Python's manual.
_PATTERN_BY_MODULE = {
    "os": r"fdatasync|posix_f.*|.*xattr|pidfd_open|P_PIDFD|memfd_create|eventfd.*|timerfd.*|splice"
    r"|copy_file_range|pipe2|sched_(.etaffinity|.etscheduler|.*param)|setns|unshare|CLONE_.*"
    r"|getrandom|.etres.id|waitid|O_(PATH|TMPFILE|DIRECT|NOATIME|LARGEFILE|RSYNC)|SCHED_RESET.*",
    "socket": r"AF_(NETLINK|PACKET)|SOCK_(CLOEXEC|NONBLOCK)|SO_(PEERCRED|PASSCRED|MARK|DOMAIN)"
    r"|TCP_(KEEPIDLE|USER_TIMEOUT|CORK|QUICKACK|INFO)|MSG_(MORE|CMSG_CLOEXEC)|SCM_CREDENTIALS",
    "select": r"epoll|EPOLL.*|POLLRDHUP",
    "signal": r"pidfd_send_signal|sigtimedwait|sigwaitinfo|SIG(RTMIN|RTMAX|PWR|POLL|CLD|STKFLT)",
    "fcntl": r"F_.ETPIPE_SZ|F_.*SEAL.*|FICLONE.*",
    "resource": r"prlimit|RLIMIT_(MSGQUEUE|NICE|RTPRIO|RTTIME|SIGPENDING)|RUSAGE_THREAD",
    "time": r"CLOCK_(BOOTTIME|TAI)",
}


def list_missing_names() -> list[tuple[str, str]]:
    return [
        (module, name)
        for module, pattern in _PATTERN_BY_MODULE.items()
        for name in dir(importlib.import_module(module))
        if re.fullmatch(pattern, name)
    ]


def imitate_macos() -> None:
    sysconfig.get_config_vars()  # It reads a file that is named after the platform.
    for module, name in list_missing_names():
        delattr(sys.modules[module], name)
    sys.platform = "darwin"
    # These modules choose their system calls during the import.
    for module in ("selectors", "shutil", "tempfile"):
        importlib.reload(importlib.import_module(module))
