"""Tests for the `include` section of Compose files."""

import pytest

from swarm.compose.tree import to_plain


def test_file_included_twice_is_loaded_once(files):
    files.write("base.yml", "services: {db: {image: d}}\nnetworks: {n: {}}\n")
    files.write("left.yml", "include: [base.yml]\nservices: {l: {image: l}}\n")
    files.write("right.yml", "include: [base.yml]\nservices: {r: {image: r}}\n")
    files.write("compose.yml", "include: [left.yml, right.yml]\nservices: {web: {image: w}}\n")
    assert sorted(files.load().services) == ["db", "l", "r", "web"]


def test_file_overrides_an_included_definition(files):
    db = "{image: d, command: [a], environment: [A=1, B=1], ports: ['80'], volumes: ['/a:/d']}"
    files.write("db.yml", f"services: {{db: {db}}}\nvolumes: {{v: {{labels: {{a: b}}}}}}\n")
    db = "{command: [b], environment: [B=2], ports: !reset [], volumes: ['v:/d']}"
    volumes = "volumes: {v: {labels: {c: d}}}"
    (spec,) = files.stack(f"include: [db.yml]\nservices: {{db: {db}}}\n{volumes}\n").services
    container = spec.task.container
    assert (container.image, container.args, container.env) == ("d", ["b"], ["A=1", "B=2"])
    assert not spec.endpoint.ports
    (mount,) = container.mounts
    assert mount.source == "s_v"
    assert {"a", "c"} <= set(mount.volume_labels)


def test_earlier_include_overrides_a_later_one(files):
    files.write("one.yml", "services: {db: {image: one}}\n")
    files.write("two.yml", "services: {db: {image: two, user: ada}}\n")
    (spec,) = files.stack("include: [one.yml, two.yml]\n").services
    assert (spec.task.container.image, spec.task.container.user) == ("one", "ada")


def test_extends_finds_an_included_service(files):
    files.write("db.yml", "services: {db: {image: d}}\n")
    stack = files.stack("include: [db.yml]\nservices: {db: {user: ada}, copy: {extends: db}}\n")
    containers = [spec.task.container for spec in stack.services]
    assert [(one.image, one.user) for one in containers] == [("d", "ada")] * 2


def test_an_included_file_has_variables_of_its_own(files):
    files.write("sub/.env", "TAG=1\nTOKEN=hush\n")
    files.write(
        "sub/compose.yml",
        """\
        services:
          db:
            image: d:$TAG
            environment: [TAG, UNKNOWN]
            secrets: [token]
        secrets:
          token: {environment: TOKEN}
        """,
    )
    stack = files.stack("include: [sub/compose.yml]\nservices: {web: {image: 'x${TAG}'}}\n")
    db, web = (s.task.container for s in stack.services)
    assert (db.image, web.image) == ("d:1", "x")
    assert list(db.env) == ["TAG=1", "UNKNOWN"]
    assert stack.secrets[0].data == b"hush"
    assert "hush" not in str(to_plain(files.load().tree))


def test_include_error_names_the_including_line(files):
    said = files.refused("services: {web: {image: x}}\ninclude:\n  - path: [none.yml]\n")
    assert said == "compose.yml:3: none.yml: no such file or directory"


def test_documents_of_one_file_are_merged(files):
    stack = files.stack(
        """\
        ---
        services:
          web: {image: x, environment: {A: 1}}
        ---
        # Nothing is in this one.
        ---
        services:
          web: {environment: {B: 2}}
        """
    )
    assert list(stack.services[0].task.container.env) == ["A=1", "B=2"]


def test_only_local_files_can_be_included(files):
    text = "include:\n  - https://example.com/shop.git#main:compose.yml\n"
    assert files.refused(text) == (
        "compose.yml:2: https://example.com/shop.git#main:compose.yml: Compose files can "
        "only be read from this machine"
    )


def test_included_env_file_sees_the_projects_variables(files):
    files.write(".env", "TAG=prod\n")
    files.write("sub/.env", "V=${TAG:-dev}\n")
    files.write("sub/compose.yml", "services: {web: {image: 'app:$V'}}\n")
    assert files.spec("include: [sub/compose.yml]\n").task.container.image == "app:prod"


def test_reset_withdraws_sent_files_beside_an_include(files):
    files.write("0.yml", "x-send: [a]\ninclude:\nservices: {web: {image: x}}\n")
    files.write("1.yml", "include: [sub/i.yml]\nx-send: !reset []\n")
    files.write("sub/i.yml", "x-send: [b]\n")
    assert files.load("0.yml", "1.yml").tree.get("x-send") is None


@pytest.mark.parametrize(
    ("entry", "said"),
    [
        ("{path: a.yml, env_file: none}", "none: this env file doesn't exist"),
        ("https://me:hush@example.com/a.yml", "https://example.com/a.yml: Compose files can only"),
    ],
)
def test_wrong_include_names_its_line(files, entry, said):
    assert files.refused(f"\ninclude: [{entry}]\n").startswith(f"compose.yml:2: {said}")
