"""Talk to an ACME certificate authority (RFC 8555) with certbot's library."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from datetime import datetime
from http import HTTPStatus
from typing import Any, TypeVar

import requests
from acme import challenges, client, crypto_util, errors, messages
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from josepy import json_util, jwa, jwk

from swarm.gateways.certificates.orders import AuthorityUnavailableError, Order, OrderError, Scope
from swarm.gateways.certificates.pem import read_chain
from swarm.gateways.certificates.served import Certificate

# The other replica takes over after 20 s without a sign of life, so a request must end sooner.
_REQUEST_TIMEOUT_S = 10
# A chain of three RSA certificates has about 6 KiB.
_CHAIN_LENGTH_MAX = 32 << 10
_URL_LENGTH_MAX = 2 << 10
_TEMPORARY_ERRORS = ("badNonce", "rateLimited", "serverInternal")
# ACME has no field for the scope of a limit, so these are Let's Encrypt's texts. Source: Boulder's
# ratelimits/limiter.go, and NewOrder in wfe2/wfe.go.
_SCOPE_BY_TEXT = {
    r'already issued for "(?P<zone>[-.a-z0-9]{1,253})"': Scope.NEW_DOMAINS,
    "too many new orders": Scope.NEW_DOMAINS,
    "too many new registrations": Scope.ALL,
    "for this exact set of": Scope.DOMAIN,
    "too many failed authorizations": Scope.DOMAIN,
    "temporarily prevented from requesting": Scope.DOMAIN,
}

_T = TypeVar("_T")


class AcmeAuthority:
    """Implements replica.Authority. `url` is the ACME directory, and `email` may be empty.

    `verify` is the path of the root certificates to trust, or True for the public ones.
    """

    def __init__(
        self,
        url: str,
        email: str,
        account_key: ec.EllipticCurvePrivateKey,
        *,
        verify: str | bool = True,
    ) -> None:
        self.url = url
        self._email = email
        # The library passes this value on to `requests`, although its type says bool.
        self._verify: Any = verify
        self._account_key = jwk.JWKEC(key=account_key)
        self._client: client.ClientV2 | None = None
        # These two describe the last response.
        self._retry_after_s, self._status = 0.0, 0

    @property
    def thumbprint(self) -> str:
        """The account's public fingerprint, which is part of the answer to every challenge."""
        return json_util.encode_b64jose(self._account_key.thumbprint())

    async def place_order(self, domain: str, *, by_dns: bool) -> Order:
        return await self._call(lambda acme: _place_order(acme, domain, by_dns))

    async def request_validation(self, order: Order) -> None:
        await self._call(lambda acme: _request_validation(acme, order))

    async def collect(self, domain: str, order: Order) -> Certificate | None:
        chain = await self._call(lambda acme: _collect_chain(acme, domain, order))
        return None if chain is None else _to_certificate(domain, self.url, chain, order.key)

    async def _call(self, step: Callable[[client.ClientV2], _T]) -> _T:
        """Run a step on a thread, because the library blocks. Raise only OrderError."""
        self._retry_after_s, self._status = 0.0, 0
        try:
            return await asyncio.to_thread(lambda: step(self._client or self._log_in()))
        except OrderError:
            raise
        # The library raises all kinds of exceptions if a response is malformed.
        except Exception as error:
            raise self._to_order_error(error) from error

    def _to_order_error(self, error: Exception) -> OrderError:
        if isinstance(error, messages.Error) and error.code == "rateLimited":
            for text, scope in _SCOPE_BY_TEXT.items():
                if found := re.search(text, error.detail or ""):
                    message, zone = _describe(error), found.groupdict().get("zone", "")
                    return AuthorityUnavailableError(message, self._retry_after_s, scope, zone)
        # The authority may have forgotten the account and its nonces.
        self._client = None
        if isinstance(error, messages.Error) and error.code not in _TEMPORARY_ERRORS:
            return OrderError(_describe(error))
        scope = Scope.ALL if self._status == HTTPStatus.SERVICE_UNAVAILABLE else Scope.UNKNOWN
        message = f"The request to {self.url} failed: {_find_cause(error)}."
        return AuthorityUnavailableError(message, self._retry_after_s, scope)

    def _log_in(self) -> client.ClientV2:
        """Create the account, or find it by its key. This accepts the terms of service."""
        network = client.ClientNetwork(
            self._account_key,
            alg=jwa.ES256,
            verify_ssl=self._verify,
            user_agent="swarm",
            timeout=_REQUEST_TIMEOUT_S,
        )
        network.session.hooks["response"].append(self._record_response)
        acme = client.ClientV2(client.ClientV2.get_directory(self.url, network), network)
        account = messages.NewRegistration.from_data(
            email=self._email or None, terms_of_service_agreed=True
        )
        try:
            acme.new_account(account)
        except errors.ConflictError as exists:
            network.account = messages.RegistrationResource(uri=exists.location, body=account)
        self._client = acme
        return acme

    def _record_response(self, response: requests.Response, **_: object) -> None:
        """Keep the status and the header Retry-After, which the library's exceptions don't have."""
        retry_at = client.ClientV2.retry_after(response, default=0)
        self._retry_after_s = max((retry_at - datetime.now()).total_seconds(), 0)  # noqa: DTZ005
        self._status = response.status_code


def _place_order(acme: client.ClientV2, domain: str, by_dns: bool) -> Order:
    key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    placed: Any = acme.new_order(crypto_util.make_csr(key, [domain]))
    if not placed.uri or len(placed.uri) > _URL_LENGTH_MAX:
        raise OrderError("The authority sent no usable URL for the order.")
    # The order is ready if the authority still trusts an earlier validation.
    if by_dns and placed.body.status == messages.STATUS_PENDING:
        for challenge in placed.authorizations[0].body.challenges:
            if isinstance(challenge.chall, challenges.DNS01):
                return Order(placed.uri, key.decode(), challenge.validation(acme.net.key))
    return Order(placed.uri, key.decode())


def _request_validation(acme: client.ClientV2, order: Order) -> None:
    state = messages.Order.from_json(_get(acme, order.url).json())
    if state.status == messages.STATUS_PENDING:
        challenge = _get_challenge(acme, state, order)
        if challenge.status == messages.STATUS_PENDING:
            acme.answer_challenge(challenge, challenge.response(acme.net.key))


def _collect_chain(acme: client.ClientV2, domain: str, order: Order) -> str | None:
    """Take the step that the order's status calls for (RFC 8555, section 7.1.6)."""
    state = messages.Order.from_json(_get(acme, order.url).json())
    if state.status == messages.STATUS_READY:
        request = crypto_util.make_csr(order.key.encode(), [domain])
        try:
            resource = messages.OrderResource(body=state, csr_pem=request)
            state = acme.begin_finalization(resource).body
        except messages.Error as error:
            # The authority answers with this code if the other replica has sent the same request.
            if error.code != "orderNotReady":
                raise
    if state.status == messages.STATUS_VALID and state.certificate:
        return _get(acme, state.certificate).text
    if state.status in (messages.STATUS_PENDING, messages.STATUS_INVALID):
        # Some authorities leave an order pending although its validation has failed.
        if error := _get_challenge(acme, state, order).error:
            goal = (
                "has public name servers" if order.txt_value else "leads to port 80 of your nodes"
            )
            hint = f"Check that {domain} {goal}."
            raise OrderError(f"{_describe(error)[:300]} {hint}")
        if state.status == messages.STATUS_INVALID:
            raise OrderError(_describe(state.error) if state.error else "The order has expired.")
    return None


def _get_challenge(acme: client.ClientV2, state: messages.Order, order: Order) -> Any:
    """Return the challenge that we have chosen in an order for one domain."""
    kind = challenges.DNS01 if order.txt_value else challenges.HTTP01
    response = _get(acme, state.authorizations[0])
    for challenge in messages.Authorization.from_json(response.json())["challenges"]:
        if isinstance(challenge.chall, kind):
            return challenge
    raise OrderError(f"The authority offers no challenge {kind.typ} for this domain.")


def _get(acme: client.ClientV2, url: str) -> requests.Response:
    """Send a POST-as-GET request. The library has no public method that reads an order again."""
    no_payload: Any = None
    return acme.net.post(url, no_payload, new_nonce_url=acme.directory["newNonce"])


def _to_certificate(domain: str, authority: str, chain: str, key: str) -> Certificate:
    """Raise OrderError unless the chain is for this domain and this key."""
    try:
        if len(chain) > _CHAIN_LENGTH_MAX:
            raise ValueError(f"it has more than {_CHAIN_LENGTH_MAX} characters")
        for certificate in read_chain(chain, key, authority):
            if certificate.domain == domain:
                return certificate
        raise ValueError("it is for another domain")
    except ValueError as error:
        raise OrderError(f"The authority sent an unusable certificate: {error}.") from error


def _find_cause(error: BaseException) -> BaseException:
    """Return the short error, such as "Connection refused", that a connection error wraps."""
    if isinstance(error, requests.ConnectionError):
        while error.__context__:
            error = error.__context__
    return error


def _describe(error: messages.Error) -> str:
    return f"The authority says: {(error.detail or error.typ).rstrip('.')}."
