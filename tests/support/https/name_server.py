"""The real PowerDNS as a DNS provider. It has an HTTP API, and takes signed updates (RFC 2136)."""

from __future__ import annotations

import base64
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field

from tests.support.needs import find_program, require
from tests.support.waiting import WAIT_S, until


@dataclass(frozen=True)
class NameServer:
    """Listens on port 53 of `address`. `shell` runs a command on the server's machine."""

    shell: Callable[[str], str]
    folder: str
    address: str
    # This is both the API's key and the TSIG key. Its ending has to be escaped in a URL.
    key: str = field(default_factory=lambda: base64.b64encode(secrets.token_bytes(32)).decode())

    def list_options(self, provider: str) -> dict[str, str]:
        if provider == "rfc2136":
            return {"server": self.address, "key_name": "swarm", "key_secret": self.key}
        return {"pdns_server": f"http://{self.address}:8081", "auth_token": self.key}

    def prepare(self) -> str:
        """Write the settings, and return the command that runs the server."""
        require("pdns-backend-lmdb")
        settings = f"""launch=lmdb lmdb-filename={self.folder}/zones socket-dir={self.folder}
            local-address={self.address} dnsupdate=yes allow-dnsupdate-from=0.0.0.0/0 api=yes
            api-key={self.key} webserver-address={self.address} webserver-allow-from=0.0.0.0/0
            cache-ttl=0 query-cache-ttl=0 negquery-cache-ttl=0 zone-cache-refresh-interval=0
            security-poll-suffix="""
        self.shell(f"printf '%s\\n' {' '.join(settings.split())} >{self.folder}/pdns.conf")
        self._manage(f"import-tsig-key swarm hmac-sha256 {self.key}")
        return f"{find_program('pdns_server')} --config-dir={self.folder}"

    def wait_until_ready(self) -> None:
        ask = f"curl -s --noproxy '*' http://{self.address}:8081/api || true"
        until(lambda: self.shell(ask), WAIT_S, "PowerDNS answers")

    def add_zone(self, zone: str, *records: str, key_name: str = "swarm") -> None:
        """Add a zone with records such as "www A 192.0.2.1". Only this TSIG key can change it."""
        self._manage(f"create-zone {zone} ns.{zone}")
        self._manage(f"set-meta {zone} TSIG-ALLOW-DNSUPDATE {key_name}")
        for record in (f"ns A {self.address}", *records):
            name, rest = record.split(" ", 1)
            self._manage(f"add-record {zone} '{name}' {rest}")

    def list_txt_names(self, zone: str) -> list[str]:
        lines = self._manage(f"list-zone {zone}").splitlines()
        return [line.split()[0] for line in lines if "TXT" in line.split()]

    def list_addresses(self, zone: str, name: str) -> set[str]:
        rows = map(str.split, self._manage(f"list-zone {zone}").splitlines())
        return {row[-1] for row in rows if row[0] == name and row[-2] in ("A", "AAAA")}

    def _manage(self, arguments: str) -> str:
        return self.shell(f"{find_program('pdnsutil')} --config-dir={self.folder} {arguments}")
