"""Tests for finding the process that listens on a port."""

import os
import socket
from pathlib import Path

from swarm.worker.network.port_holder import holder_of


def test_port_holder_is_matched_by_address() -> None:
    with socket.create_server(("127.77.1.1", 0)) as listener:
        port = listener.getsockname()[1]
        me = f"pid {os.getpid()} "
        assert holder_of(port).startswith(me)
        assert holder_of(port, host="127.77.1.1").startswith(me)
        assert holder_of(port, host="0.0.0.0").startswith(me)
        assert holder_of(port, host="127.77.1.2") == "another program"
    with socket.create_server(("0.0.0.0", 0)) as listener:
        port = listener.getsockname()[1]
        assert holder_of(port, host="127.77.1.1").startswith(me)


def test_closed_descriptor_does_not_hide_the_port_holder(tmp_path: Path) -> None:
    (tmp_path / "net").mkdir()
    row = "0: 0100007F:1F90 00000000:0000 0A 0:0 0:0 0 0 0 77"
    (tmp_path / "net" / "tcp").write_text(f"header\n{row}\n")
    descriptors = tmp_path / "12" / "fd"
    descriptors.mkdir(parents=True)
    (tmp_path / "12" / "comm").write_text("nginx\n")
    for gone in ("3", "5"):
        # readlink fails on a regular file, just as on a closed descriptor.
        (descriptors / gone).touch()
    (descriptors / "4").symlink_to("socket:[77]")
    assert holder_of(8080, tmp_path) == "pid 12 (nginx)"
