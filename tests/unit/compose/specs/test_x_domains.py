"""`x-domains` becomes the spec's domains, and no mistake in it passes in silence."""

import bcrypt
import pytest

from swarm import api
from swarm.cli.compose.run import _one_off_spec, run
from swarm.client import RefusedError
from swarm.client.operations.stacks.stacks import list_awaited_domains, locate_errors
from swarm.compose.export import export_stack
from swarm.compose.stack import stack_of
from swarm.gateways.certificates import domains as certificates
from swarm.model.networks import domain_requests, domains

PASSWORD = "hunter2"
ALL_KEYS = (
    f"{{name: a.org, port: 80, protocol: grpc, passwords: {{ann: {PASSWORD}, ben: {PASSWORD}}}, "
    "allow: [192.0.2.7, '2001:DB8::/32'], middlewares: [gzip, sso@file]}"
)


def web(entries="a.org:80", more=""):
    return f"services:\n  web:\n    image: a\n    x-domains: [{entries}]\n    {more}\n"


def web_with(keys):
    return web(f"{{name: a.org, port: 80, {keys}}}")


def list_domains(spec):
    return " ".join(map(domains.format_domain, spec.domains))


def test_domains_add_no_label_and_no_network(files):
    files.environment["DOMAIN"] = "B.org."
    stack = files.stack(web("'${DOMAIN}:81', a.org:80, WWW.a.org=A.org., '*.a.org:80'"))
    [spec] = stack.services
    assert list_domains(spec) == "*.a.org:80 a.org:80 b.org:81 www.a.org=a.org"
    assert list_awaited_domains(stack) == ["*.a.org", "a.org", "b.org", "www.a.org"]
    assert [one.network_id for one in spec.task.networks] == ["s_default"]
    assert "traefik" not in str(spec)
    assert not stack.notes


def test_mapping_gives_protections_with_stable_hashes(files):
    [domain], [again] = (files.spec(web(ALL_KEYS)).domains for _ in range(2))
    assert domain == again
    assert (domain.port, domain.protocol) == (80, api.DOMAIN_PROTOCOL_GRPC)
    assert list(domain.allow) == ["192.0.2.7/32", "2001:db8::/32"]
    assert list(domain.middlewares) == ["gzip", "sso@file"]
    hashes = set(domain.passwords.values())
    assert [bcrypt.checkpw(PASSWORD.encode(), one.encode()) for one in hashes] == [True, True]


@pytest.mark.parametrize(
    "hashed", ["$2y$05$" + "a" * 53, "$apr1$salt$" + "a" * 22, "{SHA}" + "a" * 27 + "="]
)
def test_hash_is_kept(files, hashed):
    spec = files.spec(web_with(f"passwords: {{ann: '{hashed.replace('$', '$$')}'}}"))
    assert spec.domains[0].passwords == {"ann": hashed}


def test_name_has_an_entry_for_each_path(files):
    text = web("A.org/Api/:81, {name: a.org, path: /v2, port: 82, strip_path: true}")
    stack = files.stack(text + "  front: {image: a, x-domains: [a.org:80]}")
    spec = next(one for one in stack.services if one.annotations.name == "s_web")
    assert list_domains(spec) == "a.org/Api:81 a.org/v2:82"
    assert [one.strip_path for one in spec.domains] == [False, True]
    assert list_awaited_domains(stack) == ["a.org"]


@pytest.mark.parametrize(
    ("keys", "check", "page", "visited"),
    [
        ("", "/", "/api", "/api"),
        ("", "/api/up", "/api/up", "/api/up"),
        ("", "/apix", "/apix", "/api"),
        ("strip_path: true", "/", "/", "/api/"),
        ("strip_path: true", "/up", "/up", "/api/up"),
    ],
)
def test_checks_of_a_path_reach_its_service(files, keys, check, page, visited):
    labels = f"deploy: {{labels: [swarm.site.check={check}]}}"
    spec = files.spec(web(f"{{name: 'a.org/api:80', {keys}}}", labels))
    assert domain_requests.find_awaited_pages(spec)[80].path == page
    assert domain_requests.list_sites(spec) == [f"https://a.org{visited}"]


def test_override_can_turn_a_switch_off(files):
    spec = files.spec(web("{name: 'a.org:80', open: true}, {name: a.org, open: false}"))
    assert not spec.domains[0].open


def test_certificate_service_accepts_the_same_names():
    assert domains._DOMAIN == certificates._DOMAIN


@pytest.mark.parametrize("more", ["expose: [80, 53/udp]", "ports: ['1:80', '2:80', '3:53/udp']"])
def test_only_tcp_port_is_the_default(files, more):
    assert list_domains(files.spec(web("a.org", more))) == "a.org:80"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        *(
            (web(f"'{entry}'"), "Write a full domain name")
            for entry in (
                "*.org",
                "*.*.a.org",
                "a.org:80/x",
                "https://a.org",
                "1.2.3.4",
                "a`.org",
                "",
            )
        ),
        *(
            (web(f"'a.org{path}:80'"), "Write the path like")
            for path in ("/..", "/a/./b", "//a", "/a%2f", "/a`", "/*", "/a b", "/" + "a" * 200)
        ),
        (web_with("path: api"), "Write the path like"),
        (web("{name: a.org/a, path: /b}"), "either in"),
        (web_with("strip_path: true"), "no path to strip"),
        (web("a.org:80, {name: b.org/a, redirect: a.org}"), "can't redirect"),
        (web(f"{ALL_KEYS}, {{name: 'a.org/a:80', allow: ['::1']}}"), "different passwords"),
        (web_with("allow: ['::1'], open: true"), "can't be open"),
        (web("bücher.org:80"), "ASCII"),
        (web("a.org:80, www.a.org=a.org:80"), "without ports"),
        (web("a.org:80, www.a.org=b.org"), "Add b.org:PORT"),
        (web("a.org=b.org, b.org=a.org"), "doesn't serve"),
        (web("a.org:0"), "from 1 to 65535"),
        (web("a.org: 80"), "Remove the space"),
        (web("a.org"), "no port"),
        (web("a.org", "expose: [80-81]"), "several ports"),
        (web(", ".join(f"a{n}.org:80" for n in range(51))), "at most 50"),
        (web(more="network_mode: host"), "network host"),
        (web(more="network_mode: none"), "network none"),
        (web(more="deploy: {mode: global-job}"), "A job"),
        (web() + "  worker: {extends: web}", "both have a.org"),
        (web("{port: 80}"), "Write a full domain name"),
        (web_with("redirect: b.org"), "either a port"),
        (web_with("password: a"), "Did you mean passwords?"),
        (web_with("protocol: h2c"), "grpc"),
        (web_with("allow: [office]"), "'office' is no address"),
        (web_with("allow: ['']"), "'' is no address"),
        (web_with("middlewares: ['a,b']"), "invalid middleware"),
        *((web_with(keys), "is empty") for keys in ("allow: []", "allow: ''", "passwords: ")),
        (web_with("passwords: {ann: ''}"), "Check that its variable is set"),
        (web_with("passwords: {ann: 0123}"), 'as USER: "PASSWORD"'),
        (web_with("passwords: {ann: 'ann:{SHA}a'}"), "begins with a name"),
    ],
)
def test_error_names_the_line(files, text, reason):
    error = files.refused(text)
    assert error.startswith("compose.yml:4: ")
    assert reason in error


@pytest.mark.parametrize(
    "passwords",
    [
        f"ann:{PASSWORD}",
        f"[ann:{PASSWORD}]",
        f"{{ann:{PASSWORD}}}",
        f"[{PASSWORD}]",
        f"{{ann: [{PASSWORD}]}}",
        f"{{ann: {PASSWORD * 11}}}",
        f"{{ann: '$$2y$$05$${PASSWORD}'}}",
        f"{{'a:n': {PASSWORD}}}",
    ],
)
def test_error_quotes_no_password(files, passwords):
    assert PASSWORD not in files.refused(web_with(f"passwords: {passwords}"))


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        *(
            (f"{key}: [a.org:80]", "you mean x-domains?")
            for key in ("x-domain", "x_domains", "x-Domains", "x-domians", "domains")
        ),
        ("deploy: {x-domains: [a.org:80]}", "under deploy"),
        ("deploy: {x-domain: [a.org:80]}", "under deploy"),
    ],
)
def test_misplaced_or_misspelled_key_is_refused(files, line, advice):
    error = files.refused(f"services:\n  web:\n    image: a\n    {line}\n")
    assert error.startswith("compose.yml:4: ")
    assert advice in error


@pytest.mark.parametrize("key", ["x-dockge", "x-domain-name", "x-defaults", "x-main", "domainname"])
def test_other_keys_are_no_misspelling(files, key):
    assert list_domains(files.spec(web(more=f"{key}: a"))) == "a.org:80"


def test_override_keeps_passwords_and_reset_drops_domains(files):
    files.write("a.yml", web(f"{ALL_KEYS}, b.org:80") + "  x: {extends: web, x-domains: !reset []}")
    files.write("b.yml", web("a.org:81, b.org=a.org, {name: a.org, allow: [10.0.0.0/8]}"))
    spec, other = stack_of(files.load("a.yml", "b.yml"), "s").services
    assert (list_domains(spec), list_domains(other)) == ("a.org:81 b.org=a.org", "")
    assert sorted(spec.domains[0].passwords) == ["ann", "ben"]
    assert list(spec.domains[0].allow) == ["10.0.0.0/8"]


def test_override_declares_a_short_port_open(files):
    files.write("a.yml", web(more="ports: ['8080:80', '8080:80/udp']"))
    files.write("b.yml", web(more="ports: [{target: 80, published: 8080, x-open: true}]"))
    [spec] = stack_of(files.load("a.yml", "b.yml"), "s").services
    assert [port.open for port in spec.endpoint.ports] == [True, False]


def test_export_gives_the_same_domains(files):
    paths = "a.org/a:81, {name: 'c.org/a:80', strip_path: true, open: true}"
    port = "ports: [{target: 80-81, published: 8080-8081, x-open: true}]"
    spec = files.spec(web(f"{ALL_KEYS}, b.org=a.org, '*.a.org:80', {paths}", port))
    for network in spec.task.networks:
        network.network_name = network.network_id
    text = export_stack("s", [spec])
    assert "b.org=a.org" in text
    assert files.spec(text).domains == spec.domains
    assert [port.open for port in files.spec(text).endpoint.ports] == [True, True]


def test_one_off_container_gets_no_routes(files):
    flags = run.make_context("run", ["web"]).params
    spec = _one_off_spec(files.spec(web(more="deploy: {labels: [Traefik.Enable=true]}")), flags)
    assert not spec.domains
    assert "Traefik" not in str(spec)


def test_refusal_of_a_domain_gets_the_line_of_its_entry(files):
    stack = files.stack(web("a.org:80,\n      www.a.org:80"))
    with pytest.raises(RefusedError, match=r"^compose\.yml:5: User"), locate_errors(stack):
        raise RefusedError("User ci may not use it.", subject="domain www.a.org")
