"""Keep the replicas' shared state in configs of the cluster, through Docker's Engine API.

    certificates.lease          the lease, in its labels
    certificates.addresses      the records that were withdrawn from DNS, and their own lease
    certificates.DOMAIN         a domain's progress in its labels, with a status for users
    certificates.DOMAIN_HASH    a certificate and its key, encrypted

A config's data can't change, so everything that changes is in labels. The managers and swarmctl
read some of them (swarm/model/docker/certificate_configs.py).
"""

from __future__ import annotations

import base64
import hashlib
import json
import logging
from collections.abc import Generator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from datetime import UTC, datetime
from http import HTTPStatus
from ipaddress import ip_address
from typing import Any

import aiodocker
import aiohttp
from cryptography.fernet import Fernet, InvalidToken

from swarm.gateways.certificates.dns_check import AddressRecord
from swarm.gateways.certificates.domains import Domain, Wanted, find_domains
from swarm.gateways.certificates.failover import NodeState, Withdrawn
from swarm.gateways.certificates.lease import Lease
from swarm.gateways.certificates.orders import NO_PROVIDER, Limit, Order, Progress, Record
from swarm.gateways.certificates.replica import Stored, StoreError
from swarm.gateways.certificates.served import Certificate

log = logging.getLogger(__name__)

# The socket shows only configs that have this label and this prefix.
_LABEL = "swarm.certificate"
_PREFIX = "certificates."
_LEASE = f"{_PREFIX}lease"
_ADDRESSES = f"{_PREFIX}addresses"
# swarm/model/nodes/addresses.py reads this label of a node in the same way.
_PUBLIC_ADDRESS_LABEL = "swarm.public-address"
_STATE_BY_NAME = {"ready": NodeState.READY, "down": NodeState.DOWN}
_NAME_LENGTH_MAX = 64
_HASH_LENGTH = 12

_Config = Mapping[str, Any]


class ConfigStore:
    """Implements replica.Store and failover.Store."""

    def __init__(self, docker: aiodocker.Docker, cipher: Fernet) -> None:
        # The library's return types are incomplete.
        self._configs: Any = docker.configs
        self._services: Any = docker.services
        self._nodes: Any = docker.nodes
        self._docker = docker
        self._cipher = cipher
        # Each config is decrypted only once. The value is None if that has failed.
        self._certificate_by_id: dict[str, Certificate | None] = {}

    async def read_wanted(self) -> Wanted:
        with _store_errors("list the services"):
            services: list[_Config] = await self._services.list()
        specs = (service["Spec"] for service in sorted(services, key=lambda s: s["CreatedAt"]))
        declared = [domain.name for domain in await self.read_domains()]
        return find_domains({spec["Name"]: spec.get("Labels") or {} for spec in specs}, declared)

    async def read_domains(self) -> list[Domain]:
        # Docker has no such route, so its library has no method for it.
        url = f"{self._docker.docker_host}/domains"
        with _store_errors("list the domains"):
            async with self._docker.session.get(url, raise_for_status=True) as response:
                return list(map(_to_domain, await response.json()))

    async def read_node_states(self) -> dict[str, NodeState]:
        with _store_errors("list the nodes"):
            nodes: list[_Config] = await self._nodes.list()
        state_by_address: dict[str, NodeState] = {}
        for node in nodes:
            state = _STATE_BY_NAME.get(node["Status"]["State"], NodeState.UNKNOWN)
            # A machine that was installed again is a new node, and its old node stays down.
            for address in _list_addresses(node):
                other = state_by_address.get(address, NodeState.DOWN)
                if state is NodeState.READY or other is NodeState.DOWN:
                    state_by_address[address] = state
        return state_by_address

    async def read_withdrawn(self) -> Withdrawn:
        with _store_errors(f"read the config {_ADDRESSES}", ignored=HTTPStatus.NOT_FOUND):
            config = await self._configs.inspect(_ADDRESSES)
            labels = config["Spec"]["Labels"]
            records = frozenset(AddressRecord(*one) for one in json.loads(labels["records"]))
            lease = Lease(labels["holder"], config["Version"]["Index"])
            unconfirmed = frozenset(labels.get("unconfirmed", "").split())
            error, gap = labels.get("error", ""), labels.get("gap", "")
            return Withdrawn(lease, records, error, unconfirmed, gap)
        return Withdrawn()

    async def write_withdrawn(self, withdrawn: Withdrawn) -> Withdrawn:
        lease, records = withdrawn.lease, json.dumps(sorted(withdrawn.records))
        labels = {_LABEL: "addresses", "holder": lease.holder, "records": records}
        optional = {
            "error": withdrawn.error,
            "gap": withdrawn.gap,
            "unconfirmed": " ".join(sorted(withdrawn.unconfirmed)),
        }
        labels |= {key: value for key, value in optional.items() if value}
        version = await self._write_labels(_ADDRESSES, labels, lease.version)
        return replace(withdrawn, lease=replace(lease, version=version))

    async def read(self) -> Stored:
        lease = Lease()
        progress_by_domain: dict[str, Progress] = {}
        certificate_by_id: dict[str, Certificate | None] = {}
        with _store_errors("read the certificates"):
            for config in await self._configs.list(filters={"label": _LABEL}):
                name, labels = config["Spec"]["Name"], config["Spec"]["Labels"]
                if name == _LEASE:
                    lease = Lease(labels.get("holder", ""), config["Version"]["Index"])
                elif name == _ADDRESSES:
                    continue
                elif name == _progress_name(labels[_LABEL]):
                    progress_by_domain[labels[_LABEL]] = self._to_progress(config)
                else:
                    certificate_by_id[config["ID"]] = await self._to_certificate(config)
        self._certificate_by_id = certificate_by_id
        return Stored(lease, list(filter(None, certificate_by_id.values())), progress_by_domain)

    async def write_lease(self, lease: Lease) -> Lease:
        labels = {_LABEL: "lease", "holder": lease.holder}
        return replace(lease, version=await self._write_labels(_LEASE, labels, lease.version))

    async def write_progress(self, progress: Progress) -> Progress:
        labels = to_labels(progress) | {"progress": self._encrypt(progress)}
        if progress.limit:
            labels["limit"] = json.dumps(asdict(progress.limit))
        name = _progress_name(progress.domain)
        return replace(progress, version=await self._write_labels(name, labels, progress.version))

    async def remove_progress(self, progress: Progress) -> None:
        await self._remove(_progress_name(progress.domain))

    async def add_certificate(self, certificate: Certificate) -> None:
        name = _certificate_name(certificate)
        with _store_errors(f"create the config {name}", ignored=HTTPStatus.CONFLICT):
            labels = {_LABEL: certificate.domain}
            await self._configs.create(name, self._encrypt(certificate), labels=labels)

    async def remove_certificate(self, certificate: Certificate) -> None:
        await self._remove(_certificate_name(certificate))

    async def _write_labels(self, name: str, labels: dict[str, str], version: int) -> int:
        """Replace the labels of a config that has this version, and return its new version."""
        with _store_errors(f"write the config {name}"):
            if version:
                await self._configs.update(name, str(version), labels=labels)
            else:
                await self._configs.create(name, "See the labels.", labels=labels)
            # Docker's API doesn't return the new version, so another write can come in between.
            written = await self._configs.inspect(name)
        if written["Spec"]["Labels"] != labels:
            raise StoreError(f"Another replica has changed the config {name}.")
        return written["Version"]["Index"]

    async def _remove(self, name: str) -> None:
        with _store_errors(f"remove the config {name}", ignored=HTTPStatus.NOT_FOUND):
            await self._configs.delete(name)

    def _encrypt(self, value: Certificate | Progress) -> str:
        # An earlier release runs during an update and after a rollback. It ignores a new label, but
        # fails on a new field.
        fields = {key: one for key, one in asdict(value).items() if key != "limit"}
        return self._cipher.encrypt(json.dumps(fields).encode()).decode()

    def _to_progress(self, config: _Config) -> Progress:
        """Decrypt a domain's progress. If the secret has changed, the domain starts again."""
        labels, version = config["Spec"]["Labels"], config["Version"]["Index"]
        with suppress(InvalidToken, ValueError):
            fields = json.loads(self._cipher.decrypt(labels.get("progress", "")))
            order = Order(**fields["order"]) if fields["order"] else None
            record = Record(**fields["record"]) if fields["record"] else None
            progress = replace(Progress(**fields), order=order, record=record, version=version)
            limit = Limit(**json.loads(labels["limit"])) if "limit" in labels else None
            return replace(progress, limit=limit, is_requested=labels.get("retry") == "requested")
        return Progress(labels[_LABEL], authority="", version=version)

    async def _to_certificate(self, config: _Config) -> Certificate | None:
        if config["ID"] in self._certificate_by_id:
            return self._certificate_by_id[config["ID"]]
        # A list leaves out the data if the cluster's configs are very large.
        spec = config["Spec"]
        data = spec.get("Data") or (await self._configs.inspect(config["ID"]))["Spec"]["Data"]
        with suppress(InvalidToken):
            certificate = Certificate(**json.loads(self._cipher.decrypt(base64.b64decode(data))))
            if spec["Name"] == _certificate_name(certificate):
                return certificate
        log.warning(
            "The config %s is ignored, because it wasn't written with this certificates-key. "
            "Restore the old secret, or remove the config with `swarmctl config rm`.",
            spec["Name"],
        )
        return None


@contextmanager
def _store_errors(action: str, ignored: HTTPStatus | None = None) -> Generator[None]:
    """Turn the errors of Docker's API into StoreError, except for the status `ignored`."""
    try:
        yield
    except aiodocker.DockerError as error:
        if error.status != ignored:
            raise StoreError(f"Can't {action}: {error.message.rstrip('.')}.") from error
    except (aiohttp.ClientError, OSError) as error:
        raise StoreError(f"Can't {action}: {str(error) or 'no manager answered'}.") from error


def _to_domain(fields: _Config) -> Domain:
    """Read a domain from the JSON of protobuf. Another version may have other fields."""
    known = {key: value for key, value in fields.items() if key in Domain.__dataclass_fields__}
    protocol = fields["protocol"].removeprefix("DOMAIN_PROTOCOL_").lower()
    state = fields.get("state", "serving").removeprefix("SITE_STATE_").lower()
    return replace(Domain(**known), protocol=protocol, state=state, pool=int(fields.get("pool", 0)))


def _list_addresses(node: _Config) -> Generator[str]:
    labels: Mapping[str, str] = node["Spec"].get("Labels") or {}
    public = labels.get(_PUBLIC_ADDRESS_LABEL, "").replace(",", " ").split()
    for text in (node["Status"].get("Addr", ""), *public):
        with suppress(ValueError):
            yield str(ip_address(text))


def _progress_name(domain: str) -> str:
    name = _plain_name(domain)
    return name if len(name) <= _NAME_LENGTH_MAX else _hashed_name(domain, domain)


def _certificate_name(certificate: Certificate) -> str:
    return _hashed_name(certificate.domain, certificate.chain)


def _hashed_name(domain: str, content: str) -> str:
    digest = hashlib.sha256(content.encode()).hexdigest()[:_HASH_LENGTH]
    return f"{_plain_name(domain)[: _NAME_LENGTH_MAX - _HASH_LENGTH - 1]}_{digest}"


def _plain_name(domain: str) -> str:
    # A config's name can't have an asterisk.
    return _PREFIX + domain.replace("*", "_")


def to_labels(progress: Progress) -> dict[str, str]:
    """Return the labels of a domain's progress that others can read."""
    state, remark = _describe(progress)
    validity = f"Valid until {_format_time(progress.valid_until)}." if progress.valid_until else ""
    labels = {_LABEL: progress.domain, "status": f"{validity} {remark}".strip()}
    if state:
        labels["state"] = state
    if progress.warn_at:
        labels["warn-at"] = str(int(progress.warn_at))
    if progress.note == NO_PROVIDER:
        labels["retry"] = "never"
    elif progress.may_hurry:
        labels["retry"] = "possible"
    return labels


def _describe(progress: Progress) -> tuple[str, str]:
    """Return the state of the domain's order or "", and sentences about it for users."""
    if progress.note:
        return "", progress.note
    if progress.record and progress.awaits_record:
        return "ordering", f"Ordering a certificate. Waiting for the record {progress.record.name}"
    if progress.error:
        retry_at = _format_time(progress.retry_at)
        return "failed", f"{progress.error} Attempt {progress.attempts + 1} follows at {retry_at}."
    return (
        ("ordering", "Ordering a certificate.") if progress.attempts or progress.order else ("", "")
    )


def _format_time(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S} UTC"
