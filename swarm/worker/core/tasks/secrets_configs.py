"""The files that hold a task's secrets and configs, with their templates rendered.

As in Docker, a template can read the task's secrets and configs by target name, and its
environment:

    {{ secret "key" }} {{ config "motd" }} {{ env "MODE" }} {{ .Service.Name }}

Error messages never quote the content of a secret or the value of an environment variable.
Source: swarmkit template/context.go (PayloadContext).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from swarm import api
from swarm.model.containers.file_target import target_path
from swarm.model.gotemplate import Limits, Template, TemplateError
from swarm.model.limits import RENDERED_BYTES_PER_TASK_MAX
from swarm.model.quantities import bytes_size
from swarm.model.services import defaults
from swarm.model.services.placeholders import Values
from swarm.worker.runtime.driver import RuntimeRefused, TaskFile

GOLANG = "golang"
# Rendering a template blocks the agent's event loop, so limit the work to about 20 ms. The output
# may be no larger than the maximum size of a config.
_LIMITS = Limits(steps=20_000, characters=1 << 20)


class Dependencies:
    """The secrets, configs and registry logins that a manager has sent to this node.

    They are kept in memory only. After an agent restart, running tasks keep their files, and
    unprepared tasks wait until a manager sends the data again.
    """

    def __init__(self) -> None:
        self._secrets: dict[str, api.Secret] = {}
        self._configs: dict[str, api.Config] = {}
        self._logins: dict[str, str] = {}
        # Newly received secrets and configs wait here until the next task assignments arrive.
        self._staged = api.Dependencies()

    @property
    def secrets(self) -> Mapping[str, api.Secret]:
        return self._secrets

    @property
    def configs(self) -> Mapping[str, api.Config]:
        return self._configs

    @property
    def logins(self) -> Mapping[str, str]:
        """Registry credentials in Docker's X-Registry-Auth format, keyed by the login's id."""
        return self._logins

    def stage_message(self, message: api.Dependencies) -> None:
        self._staged.MergeFrom(message)

    def drop_staged(self) -> None:
        """Discard secrets and configs that were received but not applied. Managers resend them."""
        self._staged = api.Dependencies()

    def apply_assignments(self, assignments: api.Assignments) -> None:
        """Start using newly received secrets, configs and logins, and drop the removed ones."""
        if assignments.complete:
            self._secrets, self._configs, self._logins = {}, {}, {}
        self._secrets |= {secret.id: secret for secret in self._staged.secrets}
        self._configs |= {config.id: config for config in self._staged.configs}
        self._logins |= {row.id: row.registry_auth for row in self._staged.logins}
        for secret_id in assignments.removed_secret_ids:
            self._secrets.pop(secret_id, None)
        for config_id in assignments.removed_config_ids:
            self._configs.pop(config_id, None)
        for login_id in assignments.removed_login_ids:
            self._logins.pop(login_id, None)
        self._staged = api.Dependencies()


@dataclass(frozen=True, slots=True)
class _File:
    """A task's secret or config before its template is rendered."""

    noun: str
    name: str
    reference: api.SecretReference | api.ConfigReference
    row: api.Secret | api.Config


def task_files(
    container: api.ContainerSpec, dependencies: Dependencies, values: Values, env: Sequence[str]
) -> tuple[TaskFile, ...]:
    """Return the files for a container's secrets and configs.

    Raise RuntimeRefused if one is missing or has an invalid template.
    """
    secrets = [_find_secret(reference, dependencies) for reference in container.secrets]
    configs = [_find_config(reference, dependencies) for reference in container.configs]
    expansion = _Expansion(secrets, configs, values, env)
    return tuple(
        TaskFile(
            target=target_path(file.reference),
            data=expansion.file_data(file),
            mode=file.reference.file.mode
            if file.reference.file.HasField("mode")
            else defaults.FILE_MODE,
            uid=file.reference.file.uid,
            gid=file.reference.file.gid,
        )
        for file in (*secrets, *configs)
    )


def _find_secret(reference: api.SecretReference, dependencies: Dependencies) -> _File:
    row = dependencies.secrets.get(reference.secret_id)
    if row is None:
        raise _removed_error("secret", reference.secret_name)
    return _File("secret", reference.secret_name, reference, row)


def _find_config(reference: api.ConfigReference, dependencies: Dependencies) -> _File:
    row = dependencies.configs.get(reference.config_id)
    if row is None:
        raise _removed_error("config", reference.config_name)
    return _File("config", reference.config_name, reference, row)


def _removed_error(noun: str, name: str) -> RuntimeRefused:
    return RuntimeRefused(
        f"The {noun} {name} was removed from the cluster. Update the service to use another "
        f"{noun}.",
        f"{noun}s",
    )


class _Expansion:
    def __init__(
        self, secrets: Sequence[_File], configs: Sequence[_File], values: Values, env: Sequence[str]
    ) -> None:
        self._values = values
        self._rendered_by_id: dict[tuple[str, str], bytes] = {}
        self._functions = {
            "secret": _file_reader("secret", api.SecretReference, secrets),
            "config": _file_reader("config", api.ConfigReference, configs),
            "env": _env_reader(env),
        }

    def file_data(self, file: _File) -> bytes:
        """Return the file's content. Raise RuntimeRefused if its template can't be rendered."""
        if file.row.spec.template_driver != GOLANG:
            return file.row.spec.data
        rendered, key = self._rendered_by_id, (file.noun, file.row.id)
        if key not in rendered:
            rendered[key] = self._render_template(file).encode()
            if sum(map(len, rendered.values())) > RENDERED_BYTES_PER_TASK_MAX:
                most = bytes_size(RENDERED_BYTES_PER_TASK_MAX)
                raise _bad_template(file, f"a task's templates can have at most {most} together")
        return rendered[key]

    def _render_template(self, file: _File) -> str:
        try:
            text = file.row.spec.data.decode()
        except UnicodeDecodeError:
            raise _bad_template(file, "it is not UTF-8 text") from None
        try:
            template = Template.parse(text)
        except TemplateError as error:
            # A parse error may quote the template, which is safe for configs but not for secrets.
            why = error if file.noun == "config" else f"line {error.line}"
            raise _bad_template(file, f"it is not a valid Go template ({why})") from None
        try:
            return template.render(
                self._values, strict=True, functions=self._functions, limits=_LIMITS
            )
        except TemplateError as error:
            raise _bad_template(file, _why_not_rendered(file.noun, text, error)) from None


def _why_not_rendered(noun: str, text: str, error: TemplateError) -> str:
    """Return the error's message, or a generic one if it might quote a password."""
    missing = error.__cause__
    if isinstance(missing, _NoSuchFileError) and missing.is_written_in(text):
        return str(missing)
    if noun == "config" and "secret" not in text and "env" not in text:
        return str(error)
    return f"line {error.line} uses a value that this task doesn't have, or the result is too large"


def _bad_template(file: _File, why: str) -> RuntimeRefused:
    return RuntimeRefused(
        f"The template of {file.noun} {file.name} can't be filled in: {why}", f"{file.noun}s"
    )


class _NoSuchFileError(ValueError):
    """A template reads a secret or a config that its task doesn't have."""

    def __init__(self, noun: str, target: str, targets: Iterable[str]) -> None:
        known = ", ".join(targets) or "none"
        super().__init__(f"{noun} target {target} not found (this service has: {known})")
        self._target = target

    def is_written_in(self, template: str) -> bool:
        """Return True if the missing file's name appears in the template, so it is safe to show."""
        return f'"{self._target}"' in template or f"`{self._target}`" in template


def _file_reader(
    noun: str, reference: type[api.SecretReference | api.ConfigReference], files: Sequence[_File]
) -> Callable[[str], str]:
    """Return the template function that reads a secret or config by its target name.

    The function returns the stored data and doesn't render templates in it.
    """
    data_by_path = {target_path(file.reference): file.row.spec.data for file in files}

    def read(target: str) -> str:
        path = target_path(reference(file=api.FileTarget(name=target)))
        if path not in data_by_path:
            raise _NoSuchFileError(noun, target, [file.reference.file.name for file in files])
        return data_by_path[path].decode()

    return read


def _env_reader(env: Sequence[str]) -> Callable[[str], str]:
    variables = {name: value for name, _, value in (line.partition("=") for line in env)}
    return lambda name: variables.get(name, "")
