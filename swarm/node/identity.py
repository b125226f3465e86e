"""A node's identity in its cluster: its stored state, certificate and addresses."""

import logging
from datetime import UTC, datetime

from swarm.model.calls.rejections import FOREIGN_MACHINE, ErrorKind
from swarm.model.networks.networks import JOIN_PORT
from swarm.node.addresses import (
    LOOPBACK,
    ROUTE_PROBES,
    Addresses,
    address_towards,
    can_listen_on,
    is_local_address,
    is_unspecified,
    resolve_addresses,
    resolve_data_path,
    split_host_port,
)
from swarm.node.config import NodeConfig
from swarm.node.errors import DISK_ERRORS, NodeError, StateError
from swarm.node.own_machine import OwnMachine
from swarm.node.state import StateFolder, StoredState
from swarm.security.certificates import Role, check_pair, check_validity, load_certificates
from swarm.security.errors import SecurityError
from swarm.security.log_key import rewrite_key
from swarm.security.node_keys import NodeBundle, NodeKeys

log = logging.getLogger(__name__)

_MANAGERS_REMEMBERED = 7

LOCKED = (
    "Swarm is encrypted and needs to be unlocked before it can be used. Please use `swarmctl swarm "
    "unlock` to unlock it."
)


class NodeIdentity:
    """A node's state and certificate. Changes are saved to disk before they take effect."""

    def __init__(self, config: NodeConfig) -> None:
        """Load the node's state. Raise StateError if it is damaged or unreadable."""
        self.config = config
        self.folder = StateFolder(config.state_dir)
        self.keys = NodeKeys(config.state_dir, lock=self.folder.lock)
        if self.folder.is_half_forgotten:
            self.keys.remove()
            self.folder.forget_all()
        self.state = self.folder.load()
        self.machine = OwnMachine(config)
        self._bundle: NodeBundle | None = None
        self._addresses: Addresses | None = None
        # Maps a component ("certificate", "manager" or "agent") to its current error message.
        self.problems: dict[str, str] = {}

    @property
    def exists(self) -> bool:
        """Whether this node belongs to a cluster."""
        return bool(self.state.node_id)

    @property
    def bundle(self) -> NodeBundle:
        assert self._bundle is not None
        return self._bundle

    @property
    def is_manager(self) -> bool:
        """Whether this node has a manager's certificate. A locked node is always a manager."""
        if not self.exists or self.is_locked:
            return self.exists
        if self.machine.is_foreign:
            return bool(self.state.raft_id)
        return self.bundle.identity.role is Role.MANAGER

    @property
    def is_worker(self) -> bool:
        is_started = self._bundle is not None and not self.machine.is_foreign
        return self.exists and is_started and not self.is_manager

    @property
    def is_locked(self) -> bool:
        """Whether this manager is waiting for its unlock key."""
        return self.exists and self.folder.lock.is_locked

    @property
    def problem(self) -> str:
        """The most important current error of this node, or "" if it is healthy."""
        if self.machine.is_foreign:
            return FOREIGN_MACHINE
        found = (self.problems.get(part) for part in ("certificate", "manager", "agent"))
        return next((text for text in found if text), "")

    def refuse_if_foreign(self) -> None:
        if self.machine.is_foreign:
            raise NodeError(FOREIGN_MACHINE)

    def refuse_if_exists(self) -> None:
        self.refuse_if_foreign()
        if self.exists:
            raise NodeError(
                "This node is already part of a swarm. Use `swarmctl leave` to leave this swarm "
                "and join another one.",
                kind=ErrorKind.IN_A_SWARM,
            )

    def resolve_addresses(self) -> Addresses:
        """Resolve and record this node's addresses. Raise AddressError if that fails."""
        self._addresses = self.addresses_with(self.listen_addr(), self.state.advertise_addr)
        self.machine.record_ips(self._addresses.advertise_host)
        return self._addresses

    def listen_addr(self) -> str:
        """Return the listen address that this node used when it joined the cluster.

        If the machine no longer has that address, fall back to the configured one so that swarmd
        can start. Never fall back to 0.0.0.0, because the original address may still appear during
        boot.
        """
        old, configured = self.state.listen_addr, self.config.listen_addr
        if not old or old == configured or can_listen_on(old):
            return old
        host, _ = split_host_port(configured, JOIN_PORT)
        return old if is_unspecified(host) or not can_listen_on(configured) else configured

    @property
    def known_addresses(self) -> Addresses:
        """The addresses that were resolved when the agent or manager last started.

        They are cached because DNS is slow and an interface may briefly lose its address.
        """
        return self._addresses or self.resolve_addresses()

    def addresses_with(self, listen: str, advertise: str) -> Addresses:
        """Resolve the listen and advertise addresses. Empty arguments default to the settings."""
        return resolve_addresses(
            listen or self.config.listen_addr, advertise or self.config.advertise_addr
        )

    def resolve_data_path(self, requested: str) -> str:
        """Resolve the address for overlay network traffic, which defaults to the configured one.

        Return "" if no address is set. Raise AddressError if it is invalid.
        """
        text = requested or self.config.data_path_addr
        return resolve_data_path(text) if text else ""

    @property
    def is_address_given(self) -> bool:
        """Whether the advertise address was set by the user rather than detected."""
        if self.state.advertise_addr or self.config.advertise_addr:
            return True
        return not is_unspecified(self.known_addresses.listen_host)

    @property
    def has_no_network(self) -> bool:
        """Whether the node's auto-detected IP address is loopback or is no longer assigned."""
        if self.is_address_given:
            return False
        found = self.known_addresses
        return found.advertise_host == LOOPBACK or not is_local_address(found.advertise_host)

    def has_new_address(self) -> bool:
        """Return True if the machine has a new IP address to advertise to other nodes.

        If the old address has disappeared, its replacement must be routable. Otherwise, unplugging
        a cable could permanently switch the node to a container bridge's address. This call may
        block.
        """
        known = self.known_addresses.advertise_host
        found = self.addresses_with(self.listen_addr(), self.state.advertise_addr).advertise_host
        if found in (known, LOOPBACK):
            return False
        others = (*ROUTE_PROBES, *self.state.managers)
        return known == LOOPBACK or any(address_towards([other]) == found for other in others)

    def load_bundle(self) -> NodeBundle:
        """Load the node's certificate and key.

        Raise StateError if they are missing or unusable. An expired certificate is only recorded in
        `problems`.
        """
        place = f"{self.folder.folder}/certificates"
        # Don't suggest `swarmctl leave`. It needs swarmd, which can't start without a certificate.
        recovery_hint = (
            f"Restore it from a backup, or move {self.folder.folder} away, start swarmd "
            "again and join again."
        )
        if not self.keys.exists():
            raise StateError(f"This node's certificate is missing from {place}. {recovery_hint}")
        try:
            bundle = self.keys.load()
            check_pair(bundle.certificate_pem, bundle.key_pem)
            load_certificates(bundle.root_pem)
            if bundle.identity.node_id != self.state.node_id:
                raise SecurityError("it belongs to another node")
        except SecurityError as error:
            raise StateError(
                f"The certificate in {place} can't be used ({error}). {recovery_hint}"
            ) from None
        self.keys.remove_outdated()
        self.check_certificate(bundle, datetime.now(UTC))
        return bundle

    def check_certificate(self, bundle: NodeBundle, now: datetime) -> bool:
        """Return True if the certificate is valid now, and record a problem otherwise.

        The problem may clear by itself, because a machine without a hardware clock learns the time
        only after booting.
        """
        try:
            check_validity(bundle.certificate_pem, now=now)
        except SecurityError as error:
            if self.problems.get("certificate") != str(error):
                log.error("%s", error)
            self.problems["certificate"] = str(error)
            return False
        self.problems.pop("certificate", None)
        return True

    def set_identity(self, state: StoredState, bundle: NodeBundle) -> None:
        self._bundle = bundle
        if state != self.state:
            self.folder.save(state)
        self.state, self._addresses = state, None

    def update_state(self, **changes: object) -> None:
        self.state = self.folder.update_state(**changes)

    def save_bundle(self, bundle: NodeBundle) -> None:
        """Save and use a renewed certificate, which may have a different role."""
        self.keys.save(bundle, now=datetime.now(UTC))
        self._bundle = bundle
        self.problems.pop("certificate", None)

    def set_unlock_key(self, unlock_key: str) -> None:
        """Encrypt this manager's keys with `unlock_key`, or decrypt them if it is empty."""

        def rewrite_keys() -> None:
            rewrite_key(self.folder.raft, self.folder.lock)
            self.keys.save(self.bundle, now=datetime.now(UTC))

        if not self.folder.lock.uses_key(unlock_key):
            self.folder.lock.change_key(unlock_key, rewrite_keys)
            log.info("this manager is %s", "locked when it starts" if unlock_key else "not locked")

    def forget_raft(self) -> None:
        self.folder.forget_raft()
        self.state = self.folder.load()
        self.problems.pop("manager", None)

    def forget_cluster(self) -> None:
        """Delete all cluster state except the node's keys."""
        self.folder.forget_all()
        self.state, self._bundle = StoredState(), None
        self.problems.clear()

    def remember_manager(self, address: str) -> None:
        """Move a reachable manager to the front of the saved list of manager addresses."""
        known = self.state.managers
        if address and known[:1] != (address,):
            others = (other for other in known if other != address)
            self.set_managers((address, *others)[:_MANAGERS_REMEMBERED])

    def set_managers(self, addresses: tuple[str, ...]) -> None:
        """Save the managers' addresses to disk. If that fails, keep the previous addresses."""
        try:
            self.update_state(managers=addresses)
        except (StateError, *DISK_ERRORS) as error:
            log.warning("%s", error)
