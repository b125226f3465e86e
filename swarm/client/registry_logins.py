"""Registry credentials, shared with Docker through its config.json and credential helpers.

A helper is a program `docker-credential-NAME` that is named in `credsStore` or `credHelpers`.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast

from swarm.client.errors import SwarmError
from swarm.host.whole_files import open_atomic
from swarm.model.images.login import Login
from swarm.model.images.reference import parse, server_of
from swarm.model.text_files import NotTextError, decode_text

_HELPER_TIMEOUT_S = 60.0
# Credential helpers use this username when the secret is an identity token.
_USER_OF_TOKENS = "<token>"


def registry_auth(environment: Mapping[str, str], image: str) -> str:
    """Return the X-Registry-Auth value for an image's registry, or "" if not logged in.

    Raise SwarmError if Docker's config file is unreadable or a credential helper fails.
    """
    try:
        server = server_of(parse(image).name)
    except ValueError:
        return ""  # the manager will report the invalid image name
    login = RegistryLogins(environment).get(server)
    return login.to_header(server) if login is not None else ""


class RegistryLogins:
    """Docker's credential store, keyed by server name as returned by `server_of`."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment
        folder = environment.get("DOCKER_CONFIG") or Path(environment.get("HOME", "~"), ".docker")
        self.path = Path(folder).expanduser() / "config.json"

    def get(self, server: str) -> Login | None:
        content = self._read_config()
        helper = _helper_of(content, server)
        if helper:
            return self._ask_helper(helper, server)
        for key, entry in _auths_of(content).items():
            if server_of(key) == server and (login := _decode_login(entry)) is not None:
                return login
        return None

    def store(self, server: str, login: Login) -> bool:
        """Save the credentials. Return True if they were stored unencrypted in config.json."""
        content = self._read_config()
        helper = _helper_of(content, server)
        entry: dict[str, str] = {}
        if helper:
            secret = {"ServerURL": server, "Username": login.username, "Secret": login.password}
            self._run_helper(helper, "store", json.dumps(secret))
        else:
            entry["auth"] = login.to_basic()
        content["auths"] = {**_auths_of(content), server: entry}
        self._write_config(content)
        return not helper

    def erase(self, server: str) -> bool:
        """Delete the credentials for a server. Return True if there were any."""
        content = self._read_config()
        auths = _auths_of(content)
        known = [key for key in auths if server_of(key) == server]
        helper = _helper_of(content, server)
        found = bool(known) or (bool(helper) and self._ask_helper(helper, server) is not None)
        if helper and found:
            self._run_helper(helper, "erase", server)
        if known:
            content["auths"] = {key: auths[key] for key in auths if key not in known}
            self._write_config(content)
        return found

    def _read_config(self) -> dict[str, Any]:
        try:
            text = decode_text(self.path.read_bytes(), str(self.path))
            content = json.loads(text.strip() or "{}")
        except FileNotFoundError:
            return {}
        except NotTextError as error:
            raise SwarmError(f"cannot read Docker's configuration {error}") from None
        except (OSError, ValueError, RecursionError) as error:
            reason = error.strerror if isinstance(error, OSError) else "it is not valid JSON"
            raise SwarmError(f"cannot read Docker's configuration {self.path}: {reason}") from None
        if not isinstance(content, dict):
            raise SwarmError(
                f"cannot use Docker's configuration {self.path}: it is not a JSON object"
            )
        return cast("dict[str, Any]", content)

    def _write_config(self, content: dict[str, Any]) -> None:
        """Replace config.json atomically with a file that only its owner can read."""
        target = self.path.resolve()
        try:
            target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with open_atomic(target, 0o600) as file:
                file.write(json.dumps(content, indent="\t").encode())
        except OSError as error:
            raise SwarmError(f"cannot write {self.path}: {error.strerror}") from None

    def _ask_helper(self, helper: str, server: str) -> Login | None:
        said = self._run_helper(helper, "get", server)
        if said is None:
            return None
        try:
            found = json.loads(decode_text(said, helper))
            username, secret = str(found["Username"]), str(found["Secret"])
        except (ValueError, KeyError, TypeError):
            raise SwarmError(f"docker-credential-{helper} returned no login.") from None
        if username == _USER_OF_TOKENS:
            return Login(identity_token=secret)
        return Login(username, secret)

    def _run_helper(self, helper: str, verb: str, given: str) -> bytes | None:
        """Run a credential helper and return its output, or None if it found no credentials."""
        import shutil
        import subprocess

        name = f"docker-credential-{helper}"
        program = shutil.which(name, path=self._environment.get("PATH"))
        if program is None:
            raise SwarmError(f"{self.path} needs {name}, which is not in your PATH. Install it.")
        try:
            done = subprocess.run(
                [program, verb],
                input=given.encode(),
                capture_output=True,
                timeout=_HELPER_TIMEOUT_S,
                env=dict(self._environment),
                check=False,
            )
        except (OSError, ValueError, subprocess.TimeoutExpired):
            raise SwarmError(f"{name} {verb} doesn't start or doesn't end.") from None
        if done.returncode == 0:
            return done.stdout
        if b"credentials not found" in done.stdout:
            return None
        # Don't show the helper's output, because it may contain the password.
        raise SwarmError(
            f"{name} {verb} failed with exit code {done.returncode}. Run it yourself to see why."
        )


def _helper_of(content: Mapping[str, Any], server: str) -> str:
    """Return the credential helper for a server, or "" if config.json holds the credentials."""
    helpers = content.get("credHelpers")
    if isinstance(helpers, dict):
        named = cast("dict[str, Any]", helpers)
        for key, helper in named.items():
            if server_of(key) == server:
                return str(helper)
    return str(content.get("credsStore") or "")


def _auths_of(content: Mapping[str, Any]) -> dict[str, Any]:
    auths = content.get("auths")
    return cast("dict[str, Any]", auths) if isinstance(auths, dict) else {}


def _decode_login(entry: object) -> Login | None:
    if not isinstance(entry, dict):
        return None
    fields = cast("dict[str, Any]", entry)
    if fields.get("identitytoken"):
        return Login(identity_token=str(fields["identitytoken"]))
    try:
        pair = base64.b64decode(str(fields.get("auth", ""))).decode()
    except ValueError:
        return None
    username, colon, password = pair.partition(":")
    # Old versions of Docker appended a NUL byte to the password.
    return Login(username, password.rstrip("\0")) if colon else None
