import os
import select
import signal
import subprocess

import pytest

from swarm.host.descriptors import memfd_create, pidfd_open, pidfd_send_signal


def test_descriptor_signals_its_process_and_reports_its_end():
    with subprocess.Popen(["sleep", "600"]) as process:
        descriptor = pidfd_open(process.pid)
        assert not select.select([descriptor], [], [], 0)[0]
        pidfd_send_signal(descriptor, signal.SIGTERM)
        assert select.select([descriptor], [], [], 60)[0]
    assert process.returncode == -signal.SIGTERM
    assert not os.get_inheritable(descriptor)
    with pytest.raises(ProcessLookupError):
        pidfd_send_signal(descriptor, signal.SIGTERM)
    os.close(descriptor)


def test_children_inherit_no_file_in_memory():
    descriptor = memfd_create("secret")
    os.write(descriptor, b"key")
    assert (os.pread(descriptor, 9, 0), os.get_inheritable(descriptor)) == (b"key", False)
    os.close(descriptor)
