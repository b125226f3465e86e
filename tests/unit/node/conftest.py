"""Keep the node's tests away from this machine's DNS server."""

import socket

import pytest


@pytest.fixture(autouse=True)
def no_host_name_is_known(monkeypatch: pytest.MonkeyPatch) -> None:
    resolve = socket.getaddrinfo

    def resolve_only_addresses(host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002
        return resolve(host, port, family, type, proto, flags | socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", resolve_only_addresses)
