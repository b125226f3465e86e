"""Users' tokens. One string, `SWMUSR-1-...`, holds everything that a client needs.

It is a compressed `api.Credentials` in base64url. The compression's checksum reveals a damaged
token. No error quotes a token.
"""

import base64
import zlib

from google.protobuf.message import DecodeError

from swarm import api
from swarm.model.limits import TOKEN_BYTES_MAX
from swarm.security.errors import SecurityError

PREFIX = "SWMUSR-1-"
# Our keys have half this size. A stranger's large RSA key would take seconds to load.
_KEY_BYTES_MAX = 512
_DAMAGED = "The token is damaged or incomplete. Copy it again, or ask for a new one."


def format_token(credentials: api.Credentials) -> str:
    data = zlib.compress(credentials.SerializeToString(), level=9)
    return PREFIX + base64.urlsafe_b64encode(data).decode().rstrip("=")


def parse_token(text: str) -> api.Credentials:
    """Return the contents of a token, or raise SecurityError. Spaces and newlines are ignored."""
    text = "".join(text.split())
    if not text or text.startswith("SWMTKN-"):
        what = "This is a join token, which is for nodes" if text else "The token is empty"
        raise SecurityError(f"{what}. Get a user's token from `swarmctl user token create`.")
    if not text.startswith(PREFIX):
        raise SecurityError(
            f"The token must begin with {PREFIX}. Get one from `swarmctl user token create`."
        )
    try:
        data = base64.urlsafe_b64decode(text.removeprefix(PREFIX) + "==")
        unpacker = zlib.decompressobj()
        credentials = api.Credentials.FromString(unpacker.decompress(data, TOKEN_BYTES_MAX))
        has_key = 0 < len(credentials.key_pem) <= _KEY_BYTES_MAX
        if unpacker.eof and has_key and credentials.certificate_pem:
            return credentials
    except (ValueError, zlib.error, DecodeError):
        pass
    raise SecurityError(_DAMAGED)


def token_id_of(text: str) -> str:
    """Return a token's id, or raise SecurityError.

    The id is computed from the private key. The certificate is public, and would prove nothing.
    """
    # This import is slow, and a client that only connects doesn't need it.
    from swarm.security.certificates import key_id_of, load_key

    key_pem = parse_token(text).key_pem
    try:
        # `load_key` refuses a key whose public half doesn't belong to its private half.
        return key_id_of(load_key(key_pem).public_key())
    except SecurityError:
        raise SecurityError(_DAMAGED) from None
