# ruff: noqa: E501 - a key's spellings are a line
"""Generates a project whose services are spread over overrides, `extends` and `include`."""

from random import Random

_SERVICES = 8
# Each of these values is valid by itself.
_SPELLINGS = {
    "build": ["./api", "{context: ../web}", "{target: prod}", "{dockerfile: Other}", "{args: [A=1, B]}", "{args: {A: two}}", "{labels: {a: b}, tags: [t]}"],
    "cap_add": ["[NET_ADMIN]", "[SYS_TIME, NET_ADMIN]"],
    "command": ["a b", "[c]", "[serve, -b, :8000]"],
    "configs": ["[one]", "[{source: two, target: /one}]", "[{source: one, mode: 0400}]"],
    "depends_on": ["[db]", "[cache, db]", "{db: {condition: service_healthy, required: false}}", "{cache: {condition: service_started, restart: true}}"],
    "deploy": ["{replicas: 2}", "{labels: [a=1]}", "{labels: {a: two, b: c}}", "{resources: {limits: {cpus: '0.5'}}}", "{resources: {limits: {memory: 1g}}}", "{placement: {constraints: [a==b], preferences: [{spread: a}]}}", "{restart_policy: {condition: always}}", "{update_config: !override {delay: 1s}}", "{update_config: {order: start-first}}"],
    "devices": ["[/dev/a]", "['/dev/b:/dev/a:r']", "[{source: /dev/c, target: /dev/b, permissions: rw}]"],
    "dns": ["192.0.2.1", "[192.0.2.2, 192.0.2.1]"],
    "env_file": ["a.env", "[b.env, a.env]", "[{path: none.env, required: false}]"],
    "environment": ["[A=1, B=two]", "{A: three, C: ''}", "[A, SHELL_VALUE]", "{B: null, FILE: null}", "{D: '${SHELL_VALUE}-$$'}"],
    "expose": ["['80']", "['81', '80']"],
    "healthcheck": ["{test: [CMD, a], retries: 3}", "{test: b}", "{interval: 5s}", "{disable: true}"],
    "labels": ["[a=1]", "{a: two, b: ''}"],
    "logging": ["{driver: local}", "{driver: json-file, options: {max-size: 1m}}", "{options: {max-file: '2'}}"],
    "networks": ["[front]", "[back, front]", "{front: {aliases: [a]}}", "{front: {aliases: [b, a]}, back: null}"],
    "ports": ["['80:80']", "['80-82:80-82', 53/udp]", "[{target: 81, published: '81', mode: host}]", "['127.0.0.1:80:80']", "['0.0.0.0:80:80']"],
    "secrets": ["[one]", "[{source: two, target: /run/secrets/one}]", "[{source: one, uid: '5'}]"],
    "sysctls": ["[a.b=1]", "{a.b: two, c: three}"],
    "tmpfs": ["/run", "['/tmp:size=1m']", "['/tmp:size=2m', /run]"],
    "ulimits": ["{nofile: 5}", "{nofile: {soft: 1, hard: 9}, nproc: 3}"],
    "user": ["ada", "'1000'"],
    "volumes": ["['./a:/a']", "['data:/a:ro', /b]", "[{type: bind, source: ../c, target: /b, bind: {create_host_path: true}}]"],
}  # fmt: skip
# Maps a key to a value, and to a later one that makes sense only on top of the first.
_COMPLETIONS = {
    "depends_on": ("[db]", "{db: {restart: true}}"),
    "build": ("{context: ./api, args: {A: one, B: two}}", "{args: {B: !reset null}}"),
    "environment": ("{A: one, B: two}", "{A: !reset null}"),
    "ulimits": ("{nofile: {soft: 1, hard: 9}}", "{nofile: {soft: 2}}"),
    "user": ("ada", "null"),
    "labels": ("[a=1]", "null"),
    "volumes": ("['./a:/a']", "null"),
}
_RESOURCES = """\
networks: {front: {ipam: {config: [{subnet: 10.9.0.0/24}]}}, back: {labels: [a=1]}}
volumes: {data: {driver: local, driver_opts: {type: none, o: bind, device: /srv}}}
secrets: {one: {file: a.env}, two: {file: b.env}}
configs: {one: {content: a}, two: {file: b.env}}
"""
_CHANGED_RESOURCES = [
    "networks: {front: {ipam: {config: [{subnet: 10.9.0.0/24, gateway: 10.9.0.9}]}}, back: null}",
    "networks: {front: {ipam: {config: [{subnet: 10.8.0.0/24}]}}}",
    "networks: {back: {labels: {b: two}, internal: true}}",
    "volumes: {data: {driver_opts: {device: ./data}}}",
    "secrets: {one: {file: b.env}}",
    "configs: {two: !override {content: b}}",
]


def generate_project(seed: int) -> dict[str, str]:
    """Map each file's path to its text. Load compose.yaml, prod.yaml and last.yaml in this order."""
    random = Random(seed)
    names = ("included", "base", "compose", "prod", "last")
    lines: dict[str, list[str]] = {name: [] for name in names}
    for number in range(_SERVICES):
        name = f"s{number}"
        first = random.choice(["included", "base", "compose", "sibling"])
        later = [one for one in ("prod", "last") if random.random() < 0.7]
        layers = _generate_layers(random, 1 + (first != "compose") + len(later))
        if first == "base":
            lines["base"].append(_format_service(name, layers.pop(0)))
            layers[0]["extends"] = f"{{file: common/base.yaml, service: {name}}}"
        elif first == "sibling":
            lines["compose"].append(_format_service(f"{name}-base", layers.pop(0)))
            layers[0]["extends"] = f"{name}-base"
        elif first == "included":
            lines["included"].append(_format_service(name, layers.pop(0)))
        for file, layer in zip(["compose", *later], layers, strict=True):
            lines[file].append(_format_service(name, layer))
    text = {file: "services:\n  db: {image: db}\n" + "".join(own) for file, own in lines.items()}
    return {
        "compose.yaml": f"include: [part/compose.yaml]\n{_RESOURCES}{text['compose']}  cache: {{image: cache}}\n",
        "prod.yaml": f"{random.choice(_CHANGED_RESOURCES)}\n{text['prod']}",
        "last.yaml": text["last"],
        "part/compose.yaml": text["included"],
        "common/base.yaml": text["base"],
        **{
            f"{folder}{name}.env": f"FILE={folder}{name}\n{name.upper()}=from-file\n"
            for folder in ("", "part/", "common/")
            for name in "ab"
        },
    }


def _generate_layers(random: Random, count: int) -> list[dict[str, str]]:
    """Return the parts of one service, from the earliest to the one that wins."""
    layers = [{"image": "app"}, *({} for _ in range(count - 1))]
    for key in random.sample(sorted(_SPELLINGS), 6):
        if key in _COMPLETIONS and count > 1 and random.random() < 0.3:
            layers[0][key], layers[-1][key] = _COMPLETIONS[key]
            continue
        for layer in layers:
            if random.random() < 0.7:
                value = random.choice(_SPELLINGS[key])
                # Docker ignores a tag inside a value that has one.
                tags = [""] if "!" in value else ["", "", "", "", "", "!override ", "!reset "]
                layer[key] = random.choice(tags) + value
    return layers


def _format_service(name: str, values: dict[str, str]) -> str:
    body = "".join(f"\n    {key}: {value}" for key, value in values.items())
    return f"  {name}:{body or ' {}'}\n"
