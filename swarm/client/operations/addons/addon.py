"""Turn an add-on and its values into a stack."""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.machines.software import read_shipped_files
from swarm.client.machines.upgrades import release_of
from swarm.client.operations.images.builds import read_file
from swarm.client.operations.services import services_of
from swarm.client.operations.stacks.stacks import as_swarm_error, read_stack
from swarm.compose.stack import Stack
from swarm.version import VERSION

# This label holds the add-on's name. Labels such as swarm.addon.DOMAIN_EMAIL hold its values.
_LABEL = "swarm.addon"
# This label holds the version of the swarmctl that has deployed the add-on, without its commit.
_VERSION_LABEL = f"{_LABEL}.version"
# This label holds the base, with its digest, of the image that the add-on has built.
BASE_LABEL = f"{_LABEL}.base"
# This is enough for several root certificates.
_VALUE_LENGTH_MAX = 16 << 10

Values = Mapping[str, str]


class ForeignStackError(SwarmError):
    """A user's own stack has the name of an add-on's stack."""


@dataclass(frozen=True)
class Variable:
    """A variable of a stack file. Every user can read its value, so it must be no password."""

    # This completes the sentence "KEY must be ...".
    expected: str
    # This returns a false value, or raises ValueError, if the text is invalid.
    check: Callable[[str], object]

    @classmethod
    def matching(cls, expected: str, pattern: str) -> Variable:
        return cls(expected, re.compile(pattern, re.ASCII).fullmatch)

    def accepts(self, text: str) -> bool:
        try:
            return len(text) <= _VALUE_LENGTH_MAX and bool(self.check(text))
        except ValueError:
            return False


@dataclass(frozen=True)
class SecretFile:
    """A key whose value names files that become a secret, such as a private key."""

    key: str
    # The full name of the service that gets the secret.
    service: str
    # This gets the files' text and the add-on's values. It returns the secret and a sentence for
    # the user, or raises a ValueError that doesn't quote the text.
    read: Callable[[str, Values], tuple[str, str]]
    # If the secret is for this variable's value, each new value needs a new secret.
    variable: str = ""
    # If set, users can have several, as in CERTIFICATE and CERTIFICATE_BLOG.
    has_suffix: bool = False
    # If set, `read` gets the result of `decode_commented`, and must drop or check its comments.
    has_comments: bool = False
    # This follows the error for a file that isn't text.
    binary_hint: str = ""

    def has_key(self, key: str) -> bool:
        suffix = r"(_\w{1,30})?" if self.has_suffix else ""
        return re.fullmatch(self.key + suffix, key, re.ASCII) is not None


def _check_nothing(*_: object) -> None:
    pass


@dataclass(frozen=True)
class Addon:
    name: str
    summary: str
    stack: str
    # The stack file, and then the files and folders that it needs, with their paths in a checkout.
    # pyproject.toml must put them into the wheel.
    paths: tuple[str, ...]
    variables: Mapping[str, Variable] = field(default_factory=dict[str, Variable])
    secret_files: tuple[SecretFile, ...] = ()
    # An external secret of the stack, which gets random content if it is missing.
    secret: str = ""
    # This line is printed when the secret is created. {} stands for its content.
    secret_notice: str = ""
    # This returns what the user must agree to. They are asked again only if the text changes.
    describe_terms: Callable[[Values], str] = lambda _: ""
    # This gets all values, and those of this command. It returns warnings, or raises SwarmError.
    check_values: Callable[[Values, Values], list[str]] = lambda _all, _given: []
    # These checks raise SwarmError. --plan runs only the first. The second runs when the images are
    # built, and also gets the deployed values. The third runs last, and can replace `next_step`.
    check_before: Callable[[Client, Values], None] = _check_nothing
    check_built: Callable[[Client, Stack, Values, Values], None] = _check_nothing
    check_after: Callable[[Client, Stack, Values], str | None] = _check_nothing
    next_step: str = ""

    @property
    def keys(self) -> list[str]:
        return sorted([*self.variables, *(kind.key for kind in self.secret_files)])


@dataclass(frozen=True)
class Deployed:
    """An add-on's stack in the cluster."""

    values: Values
    # True if `stack deploy` has deployed exported files. Their user may have changed them.
    is_manual: bool = False
    # Maps a file in /run/secrets to the name of its secret.
    secret_by_target: Values = field(default_factory=dict[str, str])
    base: str = ""


def find_deployed(client: Client, addon: Addon) -> Deployed | None:
    """Return None if the stack doesn't exist. Raise SwarmError if we must not replace it."""
    specs = [view.spec for view in services_of(client, addon.stack)]
    if not specs:
        return None
    # A deployer must not choose the values of a stack that an admin deploys.
    specs = [spec for spec in specs if not spec.confined]
    containers = [spec.task.container for spec in specs]
    mounted = {used.file.name: used.secret_name for one in containers for used in one.secrets}
    for labels in (spec.annotations.labels for spec in specs):
        if labels.get(_LABEL) == addon.name:
            if release_of(version := labels.get(_VERSION_LABEL, "")) > release_of(VERSION):
                raise SwarmError(
                    f"The add-on {addon.name} has the version {version}, and this swarmctl would "
                    "downgrade it. Use a newer swarmctl."
                )
            values = {key: labels.get(f"{_LABEL}.{key}", "") for key in addon.variables}
            base = labels.get(BASE_LABEL, "")
            return Deployed(_drop_empty(values), secret_by_target=mounted, base=base)
    if addon.secret not in mounted.values():
        raise ForeignStackError(
            f"The add-on {addon.name} needs the stack name {addon.stack}, which another stack has. "
            f"To replace that stack, first run `swarmctl stack rm {addon.stack}`."
        )
    entries = (entry.partition("=") for one in containers for entry in one.env)
    values = {key: value for key, _, value in entries if key in addon.variables}
    return Deployed(_drop_empty(values), is_manual=True, secret_by_target=mounted)


def merge_values(addon: Addon, kept: Values, given: Values) -> Values:
    """Return the valid values, or raise SwarmError. An empty value restores the default."""
    files = {key for key in given if any(kind.has_key(key) for kind in addon.secret_files)}
    values = {**kept, **{key: value for key, value in given.items() if key not in files}}
    for key, value in values.items():
        if key not in addon.variables:
            known = ", ".join(addon.keys) or "none"
            raise SwarmError(f'The add-on {addon.name} has no key "{key}". It has {known}.')
        if value and not addon.variables[key].accepts(value):
            advice = "" if key in given else f" The deployed value isn't, so add {key}=VALUE."
            raise SwarmError(f"{key} must be {addon.variables[key].expected}.{advice}")
    return _drop_empty(values)


def generate_missing_secrets(client: Client, addon: Addon) -> list[api.SecretSpec]:
    """Return a spec for the add-on's secret, unless the cluster has that secret."""
    names = {secret.spec.annotations.name for secret in client.secrets.list()}
    if not addon.secret or addon.secret in names:
        return []
    annotations = api.Annotations(name=addon.secret)
    return [api.SecretSpec(annotations=annotations, data=secrets.token_urlsafe(32).encode())]


@contextmanager
def open_stack(addon: Addon, values: Values) -> Generator[Stack]:
    """Yield the add-on's stack. The files for its builds exist only during the block."""
    from swarm.compose.loader import Loader

    with TemporaryDirectory() as folder:
        write_files(addon, Path(folder))
        # The user's environment is left out, so that every client deploys the same stack.
        loader = Loader(read_file, values, folder, folder)
        with as_swarm_error():
            stack = read_stack(loader.load(addon.paths[:1], name=addon.stack), addon.stack)
        labels = {_LABEL: addon.name} | {f"{_LABEL}.{key}": values[key] for key in values}
        labels[_VERSION_LABEL] = VERSION.partition("+")[0]
        for spec in stack.services:
            spec.annotations.labels.update(labels)
        yield stack


def write_files(addon: Addon, folder: Path) -> None:
    """Write the add-on's files as a checkout has them. Raise SwarmError if one of them exists."""
    files = {name: data for path in addon.paths for name, data in read_shipped_files(path).items()}
    try:
        if taken := [name for name in files if (folder / name).exists()]:
            raise SwarmError(f"{folder / taken[0]} already exists. Choose another folder.")
        # Modes are inputs of a build. With fixed modes, another umask doesn't cause a new image.
        folder.mkdir(parents=True, exist_ok=True)
        for parent in sorted({folder / one for name in files for one in Path(name).parents}):
            if not parent.exists():
                parent.mkdir()
                parent.chmod(0o755)
        for name, data in files.items():
            (folder / name).write_bytes(data)
            (folder / name).chmod(0o755 if data.startswith(b"#!") else 0o644)
    except OSError as error:
        raise SwarmError(f"Can't write to {folder}: {error.strerror}.") from None


def _drop_empty(values: Values) -> Values:
    return {key: value for key, value in values.items() if value}
