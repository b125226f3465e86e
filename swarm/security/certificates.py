"""The cluster's certificate authority.

Certificates follow Docker Swarm (swarmkit ca/certificates.go) and use ECDSA P-256. The common name
is the node id, the organizational unit is the role, and the organization is the cluster id. The
authority takes only the public key from a request and sets the subject itself.

The functions here raise SecurityError for malformed or unacceptable input.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import StrEnum
from ipaddress import ip_address

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509 import verification
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarm.model import base36
from swarm.security.errors import SecurityError

ROOT_LIFETIME = timedelta(days=20 * 365)
NODE_LIFETIME = timedelta(days=90)
REGISTRY_LIFETIME = timedelta(days=7)
MINIMUM_LIFETIME = timedelta(hours=1)
# Certificates are backdated so that a node whose clock is up to an hour behind accepts them.
BACKDATE = timedelta(hours=1)

_ID_BYTES = 16
_ID_WIDTH = 25
_NAME_LIMIT = 64
_CLIENT = ExtendedKeyUsageOID.CLIENT_AUTH
_SERVER = ExtendedKeyUsageOID.SERVER_AUTH


class Role(StrEnum):
    """A caller's role, stored in the certificate's organizational unit as in Docker."""

    MANAGER = "swarm-manager"
    WORKER = "swarm-worker"
    USER = "swarm-user"
    # Users of the unix socket have this role. It never appears in a certificate.
    LOCAL = "local"


_CERTIFICATE_ROLES = {role.value: role for role in (Role.MANAGER, Role.WORKER, Role.USER)}


@dataclass(frozen=True)
class KeyPair:
    """A certificate and its private key, in PEM format."""

    certificate_pem: bytes
    key_pem: bytes = field(repr=False)


@dataclass(frozen=True)
class Request:
    """A certificate signing request and its private key, in PEM format."""

    key_pem: bytes = field(repr=False)
    csr_pem: bytes


@dataclass(frozen=True)
class Identity:
    """The subject of a certificate.

    `name` is the node's id or the user's name. `node_id` is empty for a user. `key_id` is the
    digest of the certificate's public key.
    """

    node_id: str
    role: Role
    cluster_id: str
    name: str
    key_id: str


def create_root(cluster_id: str, *, now: datetime) -> KeyPair:
    """Create a root certificate and key that are valid for 20 years."""
    key = ec.generate_private_key(ec.SECP256R1())
    # TLS libraries find an issuer by its name, so each root needs its own.
    unit = key_id_of(key.public_key())
    subject = _make_subject(common_name="swarm-ca", unit=unit, cluster_id=cluster_id)
    builder = _build_authority(subject, key.public_key(), now).issuer_name(subject)
    return KeyPair(_certificate_to_pem(builder.sign(key, hashes.SHA256())), _key_to_pem(key))


def cross_sign(old_root: KeyPair, new_root_pem: bytes, *, now: datetime) -> bytes:
    """Return the new root signed by the old one. Anybody who trusts the old root accepts it."""
    old, new = (load_certificates(pem)[0] for pem in (old_root.certificate_pem, new_root_pem))
    certificate = (
        _build_authority(new.subject, new.public_key(), now)
        .issuer_name(old.subject)
        .add_extension(_identify_authority(old), critical=False)
        .sign(load_key(old_root.key_pem), hashes.SHA256())
    )
    return _certificate_to_pem(certificate)


def _build_authority(
    subject: x509.Name, key: CertificatePublicKeyTypes, now: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder(subject_name=subject)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATE)
        .not_valid_after(now + ROOT_LIFETIME)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _identify_authority(authority: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    identifier = authority.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier)


def create_request(key_pem: bytes | None = None) -> Request:
    """Create a certificate signing request for the given key, or for a new P-256 key."""
    key = ec.generate_private_key(ec.SECP256R1()) if key_pem is None else load_key(key_pem)
    csr = x509.CertificateSigningRequestBuilder(x509.Name([])).sign(key, hashes.SHA256())
    return Request(_key_to_pem(key), csr.public_bytes(serialization.Encoding.PEM))


def key_id_of_request(csr_pem: bytes) -> str:
    """Return the id of the node or token whose public key is in this certificate request."""
    return key_id_of(_request_key(csr_pem))


def key_id_of(key: CertificatePublicKeyTypes) -> str:
    """Return the 25-character digest of a public key, which is the id of a node or a token."""
    public = key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return base36.encode(hashlib.sha256(public).digest()[:_ID_BYTES], _ID_WIDTH)


def issue_node_certificate(
    root: KeyPair,
    csr_pem: bytes,
    *,
    node_id: str,
    cluster_id: str,
    role: Role,
    now: datetime,
    lifetime: timedelta = NODE_LIFETIME,
) -> bytes:
    """Issue a certificate that a node can use both as a server and as a client."""
    if role not in (Role.MANAGER, Role.WORKER):
        raise SecurityError(f"a node's role must be manager or worker, not {role.value}")
    return _issue_certificate(
        root,
        csr_pem,
        subject=_make_subject(common_name=node_id, unit=role.value, cluster_id=cluster_id),
        names=[x509.DNSName(role.value), x509.DNSName(node_id)],
        usages=[_SERVER, _CLIENT],
        now=now,
        lifetime=lifetime,
    )


def issue_user_certificate(
    root: KeyPair,
    csr_pem: bytes,
    *,
    name: str,
    cluster_id: str,
    now: datetime,
    lifetime: timedelta,
) -> bytes:
    """Issue a client-only certificate for a user's token. It grants no rights by itself."""
    return _issue_certificate(
        root,
        csr_pem,
        subject=_make_subject(common_name=name, unit=Role.USER.value, cluster_id=cluster_id),
        names=[x509.DNSName(Role.USER.value)],
        usages=[_CLIENT],
        now=now,
        lifetime=lifetime,
    )


def issue_registry_certificate(
    root: KeyPair, csr_pem: bytes, *, hosts: Sequence[str], cluster_id: str, now: datetime
) -> bytes:
    """Issue the registry's TLS server certificate for `hosts`, which are DNS names or IPs.

    The certificate has no cluster role and can't be used for client authentication.
    """
    return _issue_certificate(
        root,
        csr_pem,
        subject=_make_subject(common_name="swarm-registry", unit="", cluster_id=cluster_id),
        names=list(map(_host_name, hosts)),
        usages=[_SERVER],
        now=now,
        lifetime=REGISTRY_LIFETIME,
    )


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _issue_certificate(
    root: KeyPair,
    csr_pem: bytes,
    *,
    subject: x509.Name,
    names: Sequence[x509.GeneralName],
    usages: Sequence[x509.ObjectIdentifier],
    now: datetime,
    lifetime: timedelta,
) -> bytes:
    if lifetime < MINIMUM_LIFETIME:
        raise SecurityError(f"A certificate must be valid for at least an hour, not {lifetime}.")
    check_validity(root.certificate_pem, now=now)
    authority = load_certificates(root.certificate_pem)[0]
    public_key = _request_key(csr_pem)
    certificate = (
        x509.CertificateBuilder(issuer_name=authority.subject, subject_name=subject)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATE)
        .not_valid_after(min(now + lifetime, authority.not_valid_after_utc))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
        .add_extension(_identify_authority(authority), critical=False)
        .sign(load_key(root.key_pem), hashes.SHA256())
    )
    return _certificate_to_pem(certificate)


def identity_of(certificate_pem: bytes) -> Identity:
    """Return a certificate's subject, which must be a node or a user."""
    certificate = load_certificates(certificate_pem)[0]
    subject = certificate.subject
    name = _single_value(subject, NameOID.COMMON_NAME)
    cluster_id = _single_value(subject, NameOID.ORGANIZATION_NAME)
    role = _CERTIFICATE_ROLES.get(_single_value(subject, NameOID.ORGANIZATIONAL_UNIT_NAME))
    if role is None or not name or not cluster_id:
        raise SecurityError(
            f"The certificate of {subject.rfc4514_string() or 'nobody'} has no role in a "
            "cluster. Use one that a manager of this cluster has issued."
        )
    node_id = "" if role is Role.USER else name
    return Identity(node_id, role, cluster_id, name, key_id_of(certificate.public_key()))


def validity_of(certificate_pem: bytes) -> tuple[datetime, datetime]:
    certificate = load_certificates(certificate_pem)[0]
    return certificate.not_valid_before_utc, certificate.not_valid_after_utc


def check_validity(certificate_pem: bytes, *, now: datetime) -> None:
    """Raise SecurityError if the certificate has expired or isn't valid yet."""
    start, end = validity_of(certificate_pem)
    who = _common_name(load_certificates(certificate_pem)[0])
    if now > end:
        raise SecurityError(
            f"The certificate of {who} expired at {end:%Y-%m-%d %H:%M} UTC. Check this "
            "machine's clock. If it is right, that node's log says why it isn't renewed."
        )
    if now < start:
        raise SecurityError(
            f"The certificate of {who} is not valid before {start:%Y-%m-%d %H:%M} UTC. Check "
            "this machine's clock."
        )


def is_valid(certificate_pem: bytes, *, now: datetime) -> bool:
    start, end = validity_of(certificate_pem)
    return start <= now <= end


def verify_chain(
    certificate_pem: bytes, root_pem: bytes, *, now: datetime, name: str | None = None
) -> None:
    """Raise SecurityError unless the certificate is valid now and issued by a trusted root.

    `certificate_pem` may include intermediates, and `root_pem` may hold several roots. If `name` is
    given, the certificate must also have that DNS name.
    """
    check_validity(certificate_pem, now=now)
    leaf, *intermediates = load_certificates(certificate_pem)
    store = verification.Store(load_certificates(root_pem))
    builder = verification.PolicyBuilder().store(store).time(now)
    try:
        if name is None:
            builder.build_client_verifier().verify(leaf, intermediates)
        else:
            verifier = builder.build_server_verifier(x509.DNSName(name))
            verifier.verify(leaf, intermediates)
    except verification.VerificationError as error:
        wanted = f" or to a {name}" if name else ""
        raise SecurityError(
            f"The certificate of {_common_name(leaf)} doesn't belong to this cluster{wanted}. "
            f"Check the address ({_error_reason(error)})."
        ) from error


def check_pair(certificate_pem: bytes, key_pem: bytes) -> None:
    """Raise SecurityError if the private key doesn't belong to the certificate."""
    if load_key(key_pem).public_key() != load_certificates(certificate_pem)[0].public_key():
        raise SecurityError("the private key doesn't belong to the certificate")


def renewal_time(certificate_pem: bytes, fraction: float) -> datetime:
    """Return when to renew a certificate, between 50 and 80 % of its lifetime.

    `fraction` is a random number in [0, 1) that keeps nodes from all renewing at the same time.
    """
    start, end = validity_of(certificate_pem)
    return start + (end - start) * (0.5 + 0.3 * fraction)


def load_certificates(pem: bytes) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError:
        raise SecurityError("this is not a certificate in PEM format") from None


def load_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    """Parse an unencrypted elliptic curve private key in PEM format."""
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise SecurityError("this is not an unencrypted private key in PEM format") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise SecurityError("The private key is not an ECDSA key. Create one on the curve P-256.")
    return key


def _request_key(csr_pem: bytes) -> ec.EllipticCurvePublicKey:
    try:
        csr = x509.load_pem_x509_csr(csr_pem)
        signed = csr.is_signature_valid
        key = csr.public_key()
    except (ValueError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion):
        raise SecurityError("this is not a certificate request in PEM format") from None
    if not signed:
        raise SecurityError("the certificate request is not signed with its own key")
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise SecurityError("the certificate request's key is not ECDSA on the curve P-256")
    return key


def _make_subject(*, common_name: str, unit: str, cluster_id: str) -> x509.Name:
    parts = [
        (NameOID.ORGANIZATION_NAME, cluster_id),
        (NameOID.ORGANIZATIONAL_UNIT_NAME, unit),
        (NameOID.COMMON_NAME, common_name),
    ]
    for _, value in parts:
        if len(value) > _NAME_LIMIT or not value.isprintable():
            raise SecurityError(
                f"a name in a certificate can have at most {_NAME_LIMIT} printable characters"
            )
    if not common_name or not cluster_id:
        raise SecurityError("a certificate needs a name and the cluster's id")
    return x509.Name([x509.NameAttribute(oid, value) for oid, value in parts if value])


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _single_value(name: x509.Name, oid: x509.ObjectIdentifier) -> str:
    """Return the value of a name attribute, or "" if it is missing or ambiguous."""
    values = name.get_attributes_for_oid(oid)
    return str(values[0].value) if len(values) == 1 else ""


def _common_name(certificate: x509.Certificate) -> str:
    return _single_value(certificate.subject, NameOID.COMMON_NAME) or "an unnamed subject"


def _error_reason(error: verification.VerificationError) -> str:
    return str(error).removeprefix("validation failed: ").split(" (encountered", 1)[0]


def _certificate_to_pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _key_to_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
