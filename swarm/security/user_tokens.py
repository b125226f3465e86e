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


def format_token(credentials: api.Credentials) -> str:
    data = zlib.compress(credentials.SerializeToString(), level=9)
    return PREFIX + base64.urlsafe_b64encode(data).decode().rstrip("=")


def parse_token(text: str) -> api.Credentials:
    """Return the contents of a token, or raise SecurityError. Spaces and newlines are ignored."""
    text = "".join(text.split())
    if not text.startswith(PREFIX):
        raise SecurityError(
            f"The token must begin with {PREFIX}. Get one from `swarmctl user token create`."
        )
    try:
        data = base64.urlsafe_b64decode(text.removeprefix(PREFIX) + "==")
        unpacker = zlib.decompressobj()
        credentials = api.Credentials.FromString(unpacker.decompress(data, TOKEN_BYTES_MAX))
        if unpacker.eof and credentials.key_pem and credentials.certificate_pem:
            return credentials
    except (ValueError, zlib.error, DecodeError):
        pass
    raise SecurityError("The token is damaged or incomplete. Copy it again, or ask for a new one.")


def token_id_of(text: str) -> str:
    """Return a token's id, or raise SecurityError.

    The id is computed from the private key. The certificate is public, and would prove nothing.
    """
    # This import is slow, and a client that only connects doesn't need it.
    from swarm.security.certificates import key_id_of, load_key

    return key_id_of(load_key(parse_token(text).key_pem).public_key())
