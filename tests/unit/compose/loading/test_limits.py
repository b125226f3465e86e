"""Small files that multiply or nest are refused, and large honest ones are read."""

import pytest

from swarm.compose.errors import ComposeError
from swarm.compose.loading import budget

WEB = "services:\n  web:\n    image: x\n"
TOO_MANY = "the project has more than 250000 values"
TOO_LONG = "the project's values have more than 16 MiB"
TOO_DEEP = "values are nested more than 64 levels deep"


def list_services(count, body):
    return "".join(f"  s{n}: {{{body.format(next=n + 1)}}}\n" for n in range(count))


def test_yaml_anchor_bomb(files):
    lines = ["x0: &x0 [b, b, b, b, b, b, b, b, b]"]
    lines += [f"x{n}: &x{n} [{', '.join([f'*x{n - 1}'] * 9)}]" for n in range(1, 30)]
    text = "\n".join([*lines, "services: {web: {image: x}}"])
    assert files.refused(text).startswith(f"compose.yml:6: {TOO_MANY}. Repeat less with anchors")


@pytest.mark.parametrize("text", ["a: " + "[" * 600, "a:\n" + "- " * 20_000], ids=["flow", "block"])
def test_too_deep_nesting_is_rejected(files, text):
    assert files.refused(text).endswith(TOO_DEEP)


def test_aliases_cannot_nest_past_the_limit(files):
    text = "x-0: &a0 []\n" + "".join(f"x-{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(99))
    assert files.refused(text + WEB) == f"compose.yml:65: {TOO_DEEP}"


def test_aliases_of_a_long_text_are_limited(files):
    text = f"x-a: &a {'a' * 200_000}\n{WEB}    command: [{'*a,' * 5000}]\n"
    assert files.refused(text).startswith(f"compose.yml:5: {TOO_LONG}")


@pytest.mark.parametrize(
    "body",
    [
        "extends: web",
        "image: x, env_file: a.env",
        "image: x, label_file: a.env",
        "image: x, volumes: ['v:/v']",
    ],
)
def test_each_way_to_repeat_values_counts_them(files, monkeypatch, body):
    monkeypatch.setattr(budget, "VALUES_MAX", 1000)
    names = [f"A{n}=1" for n in range(100)]
    files.write("a.env", "\n".join(names))
    start = f"volumes: {{v: {{labels: {names}}}}}\n{WEB}    labels: {names}\n"
    assert len(files.stack(start + list_services(5, body)).services) == 6
    assert "the project has more than 1000 values" in files.refused(start + list_services(9, body))


def test_each_network_repeats_the_links(files):
    names, links = ([f"{start}{n}" for n in range(600)] for start in ("n", "db:a"))
    text = f"{WEB}    networks: {names}\n    links: {links}\n  db: {{image: x}}\n"
    assert TOO_MANY in files.refused(text)


def test_documents_of_a_file_are_limited(files):
    said = files.refused(f"---\n{WEB}" * 101)
    assert said == "compose.yml:402: the file has more than 100 documents. Join them."


def test_each_use_of_a_files_content_counts(files):
    files.write("big", "a" * (1 << 20))
    start = "configs:\n" + list_services(70, "file: big") + f"{WEB}    configs: "
    assert len(files.stack(f"{start}[s0]").configs) < 64
    assert "have more than 64 MiB together" in files.refused(f"{start}[s69]")


def test_base_of_many_included_files_counts_once(files, monkeypatch):
    monkeypatch.setattr(budget, "VALUES_MAX", 1000)
    files.write("base.yml", f"x-a: {[*range(500)]}\n{WEB}")
    for n in range(9):
        files.write(
            f"{n}.yml", f"services: {{s{n}: {{extends: {{file: base.yml, service: web}}}}}}"
        )
    assert len(files.stack(f"include: {[f'{n}.yml' for n in range(9)]}").services) == 9


def test_range_counts_the_extra_keys_that_it_repeats(files):
    assert TOO_LONG in files.refused(f"{WEB}    ports: [{{target: 1-1000, name: {'a' * 20_000}}}]")


@pytest.mark.parametrize(
    "ports",
    [
        ["1-65535:1-65535"] * 200,
        ["1-20000", "1-20000/udp"],
        [{"target": 80, "published": "1-40000"}],
    ],
)
def test_ports_of_a_service_are_limited(files, ports):
    assert files.refused(f"{WEB}    ports: {ports}\n") == (
        "compose.yml:4: service web has more than 33000 ports. Publish fewer, or use the network "
        "host."
    )


def test_ports_of_a_project_are_limited(files):
    said = files.refused("services:\n" + list_services(200, "image: x, ports: [1-30000]"))
    assert said == "compose.yml:5: the project has more than 100000 ports. Publish fewer."


def test_range_in_two_files_and_for_ipv6_counts_once(files, monkeypatch):
    monkeypatch.setattr("swarm.model.networks.ports.PORTS_PER_SERVICE_MAX", 15)
    files.write("compose.yml", f"{WEB}    ports: ['0.0.0.0:1-10:1-10', '[::]:1-10:1-10']\n")
    ports = files.load("compose.yml", "compose.yml").services["web"].get("ports")
    assert len(ports.items) == 20


def test_600_services_read_their_shared_env_file_once(files):
    files.write("a.env", "A=1\n")
    reads, read = [], files.read
    files.read = lambda path: reads.append(path) or read(path)
    stack = files.stack("services:\n" + list_services(600, "image: x, env_file: a.env"))
    assert [spec.task.container.env for spec in stack.services] == [["A=1"]] * 600
    assert reads.count("/app/a.env") == 1


def test_long_chain_of_dependencies_is_sorted(files):
    chain = list_services(999, "image: x, depends_on: [s{next}]")
    stack = files.stack(f"services:\n{chain}  s999: {{image: x}}\n")
    assert stack.names == [f"s_s{n}" for n in reversed(range(1000))]


def test_more_services_than_a_stack_takes_are_refused(files):
    said = files.refused("services:\n" + list_services(1001, "image: x"))
    assert said == "compose.yml:1: a stack has at most 1000 services. Split the project."


def test_builds_that_share_their_bases_do_not_multiply(files):
    body = "build: {{additional_contexts: [a=service:s{next}, b=service:s{next}]}}"
    stack = files.stack(f"services:\n{list_services(40, body)}  s40: {{build: .}}\n")
    assert [len(build.needs) for build in stack.builds] == [2] * 40 + [0]
    said = files.refused(f"services:\n{list_services(900, body)}  s900: {{build: .}}\n")
    assert "leads through more than 100 builds" in said


def test_exponential_includes_are_limited(files):
    files.write("compose.yml", "include: [a0.yml]\n")
    for number in range(20):
        files.write(f"a{number}.yml", f"include: [a{number + 1}.yml, a{number + 1}.yml]\n")
    files.write("a20.yml", "volumes: {}\n")
    with pytest.raises(ComposeError, match="included more than 1000 times"):
        files.load()


def test_chain_of_extends_is_limited(files):
    chain = "".join(f"  a{n}: {{extends: a{n + 1}}}\n" for n in range(1500))
    with pytest.raises(ComposeError, match="too many services extend each other"):
        files.stack(f"services:\n{chain}  a1500: {{image: x}}\n")


BOMB = "A0=aaaaaaaaaa\n" + "".join(f"A{n + 1}=" + f"$A{n}" * 10 + "\n" for n in range(12))


@pytest.mark.parametrize("form", ["dotenv", "compose"])
def test_exponential_variable_expansion_is_limited(files, form):
    text = "services:\n  web: {image: x}\n"
    if form == "dotenv":
        files.write(".env", BOMB)
    else:
        files.environment["A"] = "a" * 1000
        text += "x-a: [" + "'${A}'," * 5000 + "]\n"
    with pytest.raises(ComposeError, match="the variables in this file expand to more than 4 MiB"):
        files.stack(text)


def test_env_file_with_20_000_lines_is_read(files):
    files.write(".env", "".join(f"A{n}=1\n" for n in range(20_000)))
    files.write("compose.yml", "services:\n  web: {image: x}\n")
    assert files.load().environment["A19999"] == "1"
    files.write(".env", 'A="' + "abc\n" * 20_000)
    with pytest.raises(ComposeError, match="the closing quote of A is missing"):
        files.load()
