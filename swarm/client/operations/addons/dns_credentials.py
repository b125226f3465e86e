"""Check the credentials of a DNS provider. No error quotes them.

The names are those of dns-lexicon, except for rfc2136 (swarm/gateways/certificates/providers.py).
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping

from swarm.compose.errors import ComposeError
from swarm.compose.loading import dotenv
from swarm.model.text_files import check_text

_PROVIDERS = """
    aliyun arvancloud aurora azure cloudflare cloudns cloudxns conoha constellix desec devnomads
    digitalocean dinahosting directadmin dnsimple dnsmadeeasy dnspark dnspod dnsservices dreamhost
    duckdns dynu easydns easyname euserv exoscale flexibleengine gandi gehirn glesys godaddy
    googleclouddns gratisdns henet hetzner hostingde hover httpnet infoblox infomaniak internetbs
    inwx ionos joker linode linode4 luadns memset misaka mythicbeasts namecheap namecom namesilo
    netcup nfsn njalla nsone onapp online ovh plesk pointhq porkbun powerdns rackspace rage4
    rcodezero regfish rfc2136 route53 safedns sakuracloud scaleway timeweb transip ultradns
    valuedomain vercel vultr wedos yandex yandexcloud zeit zilore zonomi
"""
PROVIDERS = _PROVIDERS.split()
# Other providers report a missing option at their first order.
_REQUIRED_BY_PROVIDER = {
    "cloudflare": ("auth_token",),
    "digitalocean": ("auth_token",),
    "hetzner": ("auth_token",),
    "ovh": (
        "auth_entrypoint",
        "auth_application_key",
        "auth_application_secret",
        "auth_consumer_key",
    ),
    "powerdns": ("pdns_server", "auth_token"),
    "rfc2136": ("server", "key_name", "key_secret"),
    "route53": ("auth_access_key", "auth_access_secret"),
    "vultr": ("auth_token",),
}
# A token in base64 can end with "=", so an option's value doesn't start with one.
_OPTION = re.compile(r"(export\s+)?[\w-]+\s*=\s*[^=\s].*")
_FILE = "DNS_CREDENTIALS"


def read_credentials(text: str, values: Mapping[str, str]) -> tuple[str, str]:
    """Turn a token, or lines of NAME=VALUE, into JSON. Raise ValueError if something is missing."""
    provider = values["DNS_PROVIDER"]
    lines = [line for line in map(str.strip, text.splitlines()) if line and line[0] != "#"]
    if len(lines) == 1 and not _OPTION.fullmatch(lines[0]):
        options = {"auth_token": check_text(lines[0], _FILE).strip("\"'")}
    else:
        options = _read_options(text)
    required = _REQUIRED_BY_PROVIDER.get(provider, ())
    is_wellformed = bool(options) and all(options.values()) and all(map(str.islower, options))
    if not (is_wellformed and all(map(options.get, required))):
        example = ", ".join(f"{name}=VALUE" for name in required or ["auth_token"])
        raise ValueError(f"Write one line for each option of {provider}, as in {example}.")
    return json.dumps(options, sort_keys=True), ""


def _read_options(text: str) -> dict[str, str]:
    try:
        found = dotenv.evaluate(dotenv.parse(text, _FILE), {}, {})
        dotenv.require_whole(found)
    except ComposeError as error:
        raise ValueError(f"Line {error.place.line}: {error.reason}") from None
    return {name.replace("-", "_"): value or "" for name, value in found.items()}
