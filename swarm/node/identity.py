"""What this node is in its cluster: its state, certificate and addresses, and what ails it."""

import logging
from datetime import UTC, datetime

from swarm.daemon.disk import CorruptFileError, FatalDiskError, NoSpaceError
from swarm.node.addresses import (
    JOIN_PORT,
    LOOPBACK,
    ROUTE_PROBES,
    Addresses,
    address_towards,
    can_listen_on,
    is_local_address,
    is_unspecified,
    resolve_addresses,
    split_host_port,
)
from swarm.node.config import NodeConfig
from swarm.node.state import StateError, StateFolder, StoredState
from swarm.security.certificates import check_pair, check_validity, load_certificates
from swarm.security.encryption import rewrite_key
from swarm.security.errors import SecurityError
from swarm.security.node_keys import NodeBundle, NodeKeys
from swarm.security.roles import Role

log = logging.getLogger(__name__)

DISK_ERRORS = (CorruptFileError, FatalDiskError, NoSpaceError, OSError)
_MANAGERS_REMEMBERED = 7

LOCKED = (
    "Swarm is encrypted and needs to be unlocked before it can be used. Please use `swarmctl swarm "
    "unlock` to unlock it."
)


class NodeError(Exception):
    """A request that this node can't fulfil: one line, with what to do."""


class NodeIdentity:
    """What is written down is written before it is relied on."""

    def __init__(self, config: NodeConfig) -> None:
        """StateError."""
        self.config = config
        self.folder = StateFolder(config.state_dir)
        self.keys = NodeKeys(config.state_dir, lock=self.folder.lock)
        if self.folder.is_half_forgotten:
            self.keys.remove()
            self.folder.forget_all()
        self.state = self.folder.load()
        self._bundle: NodeBundle | None = None
        self._addresses: Addresses | None = None
        # What keeps a part of this node from its work: "certificate", "manager", "agent".
        self.problems: dict[str, str] = {}

    @property
    def exists(self) -> bool:
        """Is this node in a cluster?"""
        return bool(self.state.node_id)

    @property
    def bundle(self) -> NodeBundle:
        assert self._bundle is not None
        return self._bundle

    @property
    def is_manager(self) -> bool:
        """By its certificate. What is locked can't be read, and is a manager's."""
        if not self.exists or self.is_locked:
            return self.exists
        return self.bundle.identity.role is Role.MANAGER

    @property
    def is_worker(self) -> bool:
        """By a certificate that could be read."""
        return self.exists and self._bundle is not None and not self.is_manager

    @property
    def is_locked(self) -> bool:
        """This manager has been started, and waits for the unlock key."""
        return self.exists and self.folder.lock.is_locked

    @property
    def problem(self) -> str:
        """What keeps this node from its work, in a line, or nothing."""
        found = (self.problems.get(part) for part in ("certificate", "manager", "agent"))
        return next((text for text in found if text), "")

    def refuse_if_locked(self) -> None:
        """NodeError."""
        if self.is_locked:
            raise NodeError(LOCKED)

    def refuse_if_exists(self) -> None:
        """NodeError."""
        if self.exists:
            raise NodeError(
                "This node is already part of a swarm. Use `swarmctl leave` to leave this swarm "
                "and join another one."
            )

    # Addresses

    def resolve_addresses(self) -> Addresses:
        """As they are now. AddressError."""
        self._addresses = self.addresses_with(self.listen_addr(), self.state.advertise_addr)
        return self._addresses

    def listen_addr(self) -> str:
        """As it was when this node came into the swarm: others know a manager by that. Where the
        machine has that address no longer, and has the one that is configured now, it is that: no
        daemon would ever start again. Never all addresses: one may just come late at boot."""
        old, configured = self.state.listen_addr, self.config.listen_addr
        if not old or old == configured or can_listen_on(old):
            return old
        host, _ = split_host_port(configured, JOIN_PORT)
        return old if is_unspecified(host) or not can_listen_on(configured) else configured

    def forget_configured_address(self) -> None:
        """Earlier versions wrote it down as if it had been asked for, and a later one that was
        configured had no effect."""
        if self.state.advertise_addr and self.state.advertise_addr == self.config.advertise_addr:
            self._try_update_state(advertise_addr="")

    @property
    def known_addresses(self) -> Addresses:
        """As others know them: found when this node's parts were started. To look a name up takes
        its time, and an interface may have lost its address for a while."""
        return self._addresses or self.resolve_addresses()

    def addresses_with(self, listen: str, advertise: str) -> Addresses:
        """What is not given is as configured. AddressError."""
        return resolve_addresses(
            listen or self.config.listen_addr, advertise or self.config.advertise_addr
        )

    @property
    def is_address_given(self) -> bool:
        """Somebody said where others reach this node; else it is what this machine uses."""
        if self.state.advertise_addr or self.config.advertise_addr:
            return True
        return not is_unspecified(self.known_addresses.listen_host)

    @property
    def has_no_network(self) -> bool:
        """When its address was looked for, there was none that others reach, or the machine has
        lost it since."""
        if self.is_address_given:
            return False
        found = self.known_addresses
        return found.advertise_host == LOOPBACK or not is_local_address(found.advertise_host)

    def has_new_address(self) -> bool:
        """Whether there is another address now, which `addresses` gives. Blocking. In place of a
        lost one, only one that leads to others: while a cable is out, there may still be that of a
        bridge of containers, and that would stay."""
        known = self.known_addresses.advertise_host
        found = self.addresses_with(self.listen_addr(), self.state.advertise_addr).advertise_host
        if found in (known, LOOPBACK):
            return False
        others = (*ROUTE_PROBES, *self.state.managers)
        return known == LOOPBACK or any(address_towards([other]) == found for other in others)

    # What is written down

    def load_bundle(self) -> NodeBundle:
        """The certificate and key on disk. One that has run out is a problem, and no more.
        StateError, SecurityError, disk errors."""
        place = f"{self.folder.folder}/certificates"
        # Whoever reads this has no daemon that could leave the swarm, and node.json says that the
        # node is in it: all of the state goes, or nothing changes.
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
        self._check_validity(bundle, datetime.now(UTC))
        return bundle

    def check_certificate(self, now: datetime) -> bool:
        """Is it valid? Else that is a problem, which may go with the clock: a machine without one
        of its own has the right time a while after its start."""
        return self._check_validity(self.bundle, now)

    def _check_validity(self, bundle: NodeBundle, now: datetime) -> bool:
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
        """This is what the node is from now on. Disk errors."""
        self._bundle = bundle
        if state != self.state:
            self.folder.save(state)
        self.state, self._addresses = state, None

    def update_state(self, **changes: object) -> None:
        """StateError, disk errors."""
        self.state = self.folder.update_state(**changes)

    def restore_state(self, before: StoredState) -> None:
        """Disk errors."""
        self.folder.save(before)
        self.state, self._addresses = before, None

    def save_bundle(self, bundle: NodeBundle) -> None:
        """Another certificate, perhaps of another role. Disk errors."""
        self.keys.save(bundle, now=datetime.now(UTC))
        self._bundle = bundle
        self.problems.pop("certificate", None)

    def set_unlock_key(self, unlock_key: str) -> None:
        """What is secret on this manager's disk opens with this key; "": it is not locked. Disk
        errors, SecurityError."""

        def rewrite_keys() -> None:
            rewrite_key(self.folder.raft, self.folder.lock)
            self.keys.save(self.bundle, now=datetime.now(UTC))

        if not self.folder.lock.uses_key(unlock_key):
            self.folder.lock.change_key(unlock_key, rewrite_keys)
            log.info("this manager is %s", "locked when it starts" if unlock_key else "not locked")

    def forget_raft(self) -> None:
        """Not in the group any more, or not yet. StateError, disk errors."""
        self.folder.forget_raft()
        self.state = self.folder.load()
        self.problems.pop("manager", None)

    def forget_cluster(self) -> None:
        """In no cluster. Keys are kept."""
        self.folder.forget_all()
        self.state, self._bundle = StoredState(), None
        self.problems.clear()

    # Managers that this node knows

    def remember_manager(self, address: str) -> None:
        """A worker's list of managers is as old as its join: the one that serves it is alive."""
        known = self.state.managers
        if address and known[:1] != (address,):
            others = (other for other in known if other != address)
            self.set_managers((address, *others)[:_MANAGERS_REMEMBERED])

    def set_managers(self, addresses: tuple[str, ...]) -> None:
        """Where that can't be written, the old list must do."""
        self._try_update_state(managers=addresses)

    def _try_update_state(self, **changes: object) -> None:
        try:
            self.update_state(**changes)
        except (StateError, *DISK_ERRORS) as error:
            log.warning("%s", error)
