"""Tests that tasks receive their secrets and configs, and that agents never store them."""

from __future__ import annotations

import pytest

from swarm import api
from swarm.model.images.login import login_for
from swarm.worker.core import effects
from swarm.worker.core.tasks.secrets_configs import GOLANG, Dependencies, task_files
from swarm.worker.runtime.driver import RuntimeRefused

DATA = b"the secret's bytes"
VALUES = {"Service": {"Name": "web", "Labels": {"a": "b"}}, "Task": {"Slot": "3"}}
ENV = ["MODE=test", "EMPTY="]


def a_secret(key: str = "k", data: bytes = DATA, driver: str = "") -> api.Secret:
    secret = api.Secret(id=key)
    secret.spec.data, secret.spec.template_driver = data, driver
    return secret


def needs(*keys: str) -> api.ServiceSpec:
    spec = api.ServiceSpec()
    for key in keys:
        spec.task.container.secrets.add(secret_id=key, secret_name=key).file.name = key
    return spec


def test_templates_of_a_task_have_a_common_limit() -> None:
    keys = [f"k{number}" for number in range(40)]
    dependencies = Dependencies()
    secrets = [a_secret(key, b"x" * 500_000, GOLANG) for key in keys]
    dependencies.stage_message(api.Dependencies(secrets=secrets))
    dependencies.apply_assignments(api.Assignments(complete=True))
    assert len(task_files(needs(*["k0"] * 40).task.container, dependencies, VALUES, ENV)) == 40
    with pytest.raises(RuntimeRefused, match="at most 16MiB together"):
        task_files(needs(*keys).task.container, dependencies, VALUES, ENV)


def filled(text: str, noun: str = "config") -> bytes:
    """Render a template for a task that has the secret `key` and the config `other`."""
    container = needs("k").task.container
    container.secrets[0].file.name = "key"
    container.configs.add(config_id="o", config_name="o").file.name = "other"
    held = api.Dependencies(secrets=[a_secret()])
    held.configs.add(id="o").spec.data = b"plain"
    row = getattr(held, f"{noun}s").add(id="t")
    row.spec.data, row.spec.template_driver = text.encode(), "golang"
    reference = getattr(container, f"{noun}s").add()
    setattr(reference, f"{noun}_id", "t")
    setattr(reference, f"{noun}_name", "templated")
    reference.file.name = "t"
    dependencies = Dependencies()
    dependencies.stage_message(held)
    dependencies.apply_assignments(api.Assignments(complete=True))
    files = {f.target: f.data for f in task_files(container, dependencies, VALUES, ENV)}
    return files["/t" if noun == "config" else "/run/secrets/t"]


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ("no template", "no template"),
        ("{{ .Service.Name }}.{{ .Task.Slot }}", "web.3"),
        ('{{ secret "key" }}', DATA.decode()),
        ('{{ config "other" }}', "plain"),
        ('{{ config "/other" }}', "plain"),
        ('{{ secret "/run/secrets/key" }}', DATA.decode()),
        ('{{ env "MODE" }}{{ env "EMPTY" }}{{ env "NONE" }}', "test"),
        ('{{ index .Service.Labels "a" }}', "b"),
    ],
)
@pytest.mark.parametrize("noun", ["config", "secret"])
def test_templates(template: str, text: str, noun: str) -> None:
    assert filled(template, noun).decode() == text


@pytest.mark.parametrize(
    "template",
    [
        "{{ .Nothing }}",
        '{{ secret "k" }}',
        '{{ secret (secret "key") }}',
        '{{ index (secret "key") 99 }}',
        '{{ secret "key" | nofunction }}',
        '{{ printf "%d" (secret "key") | index .Service.Labels | len | index .Task }}',
        "{{",
    ],
)
@pytest.mark.parametrize("noun", ["config", "secret"])
def test_template_error_does_not_reveal_the_secret(template: str, noun: str) -> None:
    with pytest.raises(RuntimeRefused) as refused:
        filled("hunter2 " + template, noun)
    message = str(refused.value)
    assert message.startswith(f"The template of {noun} templated can't be filled in")
    assert "bytes" not in message
    assert "\n" not in message
    if noun == "secret":
        assert "hunter2" not in message


@pytest.mark.parametrize(
    ("template", "noun"),
    [
        ('{{ config (env "MODE") }}', "config"),
        ('{{ eq (split (env "MODE") ",") 1 }}', "config"),
        ("{{ $test }}", "secret"),
        ("{{ test }}", "secret"),
    ],
)
def test_template_error_names_line_instead_of_value(template: str, noun: str) -> None:
    with pytest.raises(RuntimeRefused, match="line 2") as refused:
        filled(f"first\n{template}", noun)
    assert "test" not in str(refused.value)


def test_template_reads_config_of_stack_by_its_name() -> None:
    """A Compose file's `configs: [motd]` is mounted at /motd."""
    container = api.ContainerSpec()
    container.configs.add(config_id="m", config_name="shop_motd").file.name = "/motd"
    container.configs.add(config_id="t", config_name="shop_t").file.name = "/t"
    held = api.Dependencies(configs=[api.Config(id="m"), api.Config(id="t")])
    held.configs[0].spec.data = b"{{ as it is }}"
    held.configs[1].spec.data, held.configs[1].spec.template_driver = b'{{ config "motd" }}', GOLANG
    dependencies = Dependencies()
    dependencies.stage_message(held)
    dependencies.apply_assignments(api.Assignments())
    files = task_files(container, dependencies, VALUES, ENV)
    assert [file.data for file in files] == [b"{{ as it is }}", b"{{ as it is }}"]


@pytest.mark.parametrize("noun", ["config", "secret"])
@pytest.mark.parametrize(
    ("template", "missing"),
    [
        ('{{ secret "nope" }}', "secret target nope not found (this service has: key"),
        ("{{ config `nope` }}", "config target nope not found (this service has: other"),
    ],
)
def test_error_names_file_that_template_lacks(noun: str, template: str, missing: str) -> None:
    with pytest.raises(RuntimeRefused) as refused:
        filled(template, noun)
    assert missing in str(refused.value)


def test_error_names_field_that_template_lacks() -> None:
    with pytest.raises(RuntimeRefused, match="Nothing"):
        filled("{{ .Nothing }}")
    with pytest.raises(RuntimeRefused, match="nothing"):
        filled("{{ $nothing }}")


def test_targets_modes_and_owners() -> None:
    container = api.ContainerSpec()
    secret = container.secrets.add(secret_id="k")
    secret.file.name, secret.file.mode, secret.file.uid, secret.file.gid = "a/b", 0o400, 5, 6
    container.secrets.add(secret_id="k").file.name = "/etc/key"
    container.configs.add(config_id="c").file.name = "conf"
    held = api.Dependencies(secrets=[a_secret()], configs=[api.Config(id="c")])
    dependencies = Dependencies()
    dependencies.stage_message(held)
    dependencies.apply_assignments(api.Assignments())
    files = task_files(container, dependencies, VALUES, ENV)
    assert [(f.target, f.mode, f.uid, f.gid) for f in files] == [
        ("/run/secrets/a/b", 0o400, 5, 6),
        ("/etc/key", 0o444, 0, 0),
        ("/conf", 0o444, 0, 0),
    ]
    assert DATA.decode() not in repr(files)


def test_secret_reaches_the_task_but_not_the_database(world) -> None:
    world.receive(dependencies=api.Dependencies(secrets=[a_secret()]))
    world.assign("t1", needs("k"))
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_RUNNING
    (prepare,) = world.of(effects.Prepare)
    assert [file.data for file in prepare.run.files] == [DATA]
    assert not [row for row in world.rows.values() if DATA in row]


def test_registry_login_is_used_but_never_saved(world) -> None:
    held = api.Dependencies()
    held.logins.add(id=login_for("svc-t2", needs()).id, registry_auth=DATA.decode())
    world.receive(dependencies=held)
    world.assign("t2", needs())
    world.pass_time(1)
    (prepare,) = world.of(effects.Prepare)
    assert prepare.run.registry_auth == DATA.decode()
    assert DATA.decode() not in repr(prepare)
    assert not [row for row in world.rows.values() if DATA in row]


def test_a_secret_that_no_manager_has_is_named(world) -> None:
    world.assign("t1", needs("k"))
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_REJECTED
    assert "The secret k was removed from the cluster" in world.status("t1").err


def test_restarted_agent_awaits_secrets_before_preparing(world) -> None:
    """A restarted agent must wait for secrets instead of assuming that they were removed."""
    world.held = {effects.Prepare}
    world.receive(dependencies=api.Dependencies(secrets=[a_secret()]))
    world.assign("t1", needs("k"))
    world.settle()
    world.crash()
    world.held = set()
    world.manager_up = False
    world.done.clear()
    world.start()
    world.pass_time(5)
    assert not world.of(effects.Prepare)
    assert world.core.tasks["t1"].status.state == api.TASK_STATE_PREPARING
    world.manager_up = True
    world.secrets_at_hello = [a_secret()]
    world.pass_time(30)
    (prepare,) = world.of(effects.Prepare)
    assert [file.data for file in prepare.run.files] == [DATA]


def test_restarted_agent_awaits_a_login_before_pulling(world) -> None:
    """The spec doesn't say whether the service has a login."""
    world.held = {effects.Prepare}
    world.assign("t1", needs())
    world.settle()
    world.crash()
    world.held, world.manager_up = set(), False
    world.done.clear()
    world.start()
    world.pass_time(5)
    assert not world.of(effects.Prepare)
    world.manager_up = True
    world.pass_time(30)
    assert world.status("t1").state == api.TASK_STATE_RUNNING


def test_only_a_manager_can_say_that_a_config_is_gone(world) -> None:
    world.held = {effects.Prepare}
    world.receive(dependencies=api.Dependencies(configs=[api.Config(id="c")]))
    spec = api.ServiceSpec()
    spec.task.container.configs.add(config_id="c", config_name="motd").file.name = "motd"
    world.assign("t1", spec)
    world.settle()
    world.crash()
    world.manager_up = False
    world.start()
    world.pass_time(5)
    assert world.core.tasks["t1"].status.state == api.TASK_STATE_PREPARING
    world.manager_up = True
    world.pass_time(30)
    assert "The config motd was removed from the cluster" in world.status("t1").err


def test_a_task_that_runs_is_adopted_without_its_secret(world) -> None:
    world.receive(dependencies=api.Dependencies(secrets=[a_secret()]))
    world.assign("t1", needs("k"))
    world.pass_time(1)
    world.crash()
    world.manager_up = False
    world.done.clear()
    world.start()
    world.pass_time(5)
    assert world.core.tasks["t1"].status.state == api.TASK_STATE_RUNNING
    assert world.containers["t1"].starts == 1
    assert not world.of(effects.Prepare)


def test_withdrawn_secrets_are_forgotten(world) -> None:
    world.receive(dependencies=api.Dependencies(secrets=[a_secret("k"), a_secret("j")]))
    world.receive(dependencies=api.Dependencies(configs=[{"id": "c"}], logins=[{"id": "s"}]))
    world.assign("t1", needs("k", "j"))
    world.pass_time(1)
    assert list(world.core.dependencies.secrets) == ["k", "j"]
    world.manager.revision += 1
    world.receive(
        assignments=api.Assignments(
            incarnation=1,
            store_version=world.manager.revision,
            removed_secret_ids=["j"],
            removed_config_ids=["c"],
            removed_login_ids=["s"],
        )
    )
    assert list(world.core.dependencies.secrets) == ["k"]
    assert world.core.dependencies.configs == world.core.dependencies.logins == {}
    world.send_complete()
    assert not world.core.dependencies.secrets, "a complete set came without it"
