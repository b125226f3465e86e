"""The configs that clients of `docker-certificates.sock` may read and change.

See docs/design/containers.md.
"""

import re
from datetime import datetime

from swarm import api
from swarm.model.docker.json_values import ForbiddenError, Json

LABEL = "swarm.certificate"
# The prefix keeps a client from taking a name that one of the user's services is going to mount.
NAME_PREFIX = "certificates."
# This label of a domain's status is "possible" while the domain waits after a failure. The managers
# can then change it to "requested". It is "never" if the add-on's settings allow no certificate.
RETRY_LABEL = "retry"
# This label is "ordering" or "failed" while a domain waits for a certificate.
_STATE_LABEL = "state"
# From this time, in seconds since 1970, the certificate's expiry is a problem.
WARN_AT_LABEL = "warn-at"
# Together these limits keep a client from filling the managers' memory. A certificate with its
# chain and its key needs about 8 KiB.
COUNT_MAX = 1_000
BYTES_MAX = 64 << 10
# The config `certificates.addresses` has this label while a domain's records can't be changed.
ERROR_LABEL = "error"

# The certificate service writes this text (swarm/gateways/certificates/store.py).
_STATUS = re.compile(r"(?:Valid until ([-\d]{10} [:\d]{8}) UTC\. ?)?(.*)", re.DOTALL)


def is_certificate_config(spec: api.ConfigSpec) -> bool:
    return LABEL in spec.annotations.labels


def check_update(spec: api.ConfigSpec) -> None:
    """Raise ForbiddenError unless a certificate config may have this spec."""
    if not is_certificate_config(spec):
        raise ForbiddenError(f"This socket only accepts configs with the label {LABEL}.")
    if spec.ByteSize() > BYTES_MAX:
        raise ForbiddenError(f"This socket only accepts configs of up to {BYTES_MAX >> 10} KiB.")
    if spec.template_driver:
        raise ForbiddenError("This socket accepts no templates, because they can read secrets.")


def check_create(spec: api.ConfigSpec, count: int) -> None:
    """Raise ForbiddenError unless the config may be added to `count` certificate configs."""
    check_update(spec)
    if not spec.annotations.name.startswith(NAME_PREFIX):
        raise ForbiddenError(f'This socket only accepts names that begin with "{NAME_PREFIX}".')
    if count >= COUNT_MAX:
        raise ForbiddenError(
            f"The cluster already has {COUNT_MAX} configs with the label {LABEL}. List them with "
            f"`swarmctl config ls --filter label={LABEL}`, and remove some."
        )


def is_of_certificates(annotations: api.Annotations) -> bool:
    """Return True for a config that the certificate service keeps for itself."""
    # Only admins can create other configs with this prefix.
    has_prefix = annotations.name.startswith(NAME_PREFIX)
    return has_prefix and LABEL in annotations.labels


def describe_certificate(annotations: api.Annotations) -> Json | None:
    """Return the status in a config of the certificate service, or None if it holds none."""
    found = _STATUS.fullmatch(annotations.labels.get("status", ""))
    if not (found and found[0]):
        return None
    try:
        until_s = datetime.fromisoformat(f"{found[1]}Z").timestamp()
    except ValueError:
        until_s = 0
    labels = annotations.labels
    state = "failed" if labels.get(RETRY_LABEL) == "never" else ""
    return {
        "domain": labels[LABEL],
        "validUntil": round(until_s * 1000),
        "remark": found[2],
        "state": labels.get(_STATE_LABEL, state),
    }
