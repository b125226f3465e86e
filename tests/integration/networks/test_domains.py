"""Commands wait for their domains' certificates. The tests write the statuses themselves."""

import asyncio
from collections.abc import Callable
from contextlib import contextmanager, nullcontext
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.cli.main import main
from swarm.client import Client, SwarmError
from swarm.client.operations.stacks import domains
from swarm.client.operations.waiting import health
from swarm.gateways.certificates.orders import NO_PROVIDER, Progress
from swarm.gateways.certificates.store import to_labels
from tests.support.loopback.one_manager import OneManager
from tests.support.waiting import WAIT_S, until

FILE = "services:\n  web:\n    image: swarm/demo\n    scale: 0\n    x-domains: [a.org:80]\n"
YEAR_2100_S = 4102444800
FAILED = {"error": "No A record.", "allowed_at": 1, "retry_at": YEAR_2100_S}
COMMANDS = (
    "stack deploy -c compose.yaml shop",
    "compose -p shop up -d",
    "service update --domain-add a.org:80 shop_web",
)


def write_status(client: Client, domain: str, **progress) -> None:
    labels = to_labels(Progress(domain, "", **progress))
    annotations = api.Annotations(name=f"certificates.{domain}", labels=labels)
    client.configs.create(api.ConfigSpec(annotations=annotations, data=b"-"))


@pytest.fixture
def swarmctl(manager: OneManager, tmp_path, monkeypatch, capfd) -> Callable:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SWARM_HOST", raising=False)
    monkeypatch.setenv("SWARM_TOKEN", manager.admin_token())
    monkeypatch.setattr(domains, "_TRAEFIK_DELAY_S", 0)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "compose.yaml").write_text(FILE)
    return lambda line: (main(line.split()), "".join(capfd.readouterr()))


async def test_domain_needs_the_addon_and_a_certificate(swarmctl, monkeypatch) -> None:
    def run() -> None:
        for line in (*COMMANDS, "service create --domain a.org:80 swarm/demo"):
            assert "`swarmctl addon enable https`" in swarmctl(line)[1]
        assert "compose.yaml:5: The domain a.org" in swarmctl(f"{COMMANDS[0]} --plan")[1]
        swarmctl("network create swarm-proxy")

        write_status(client, "a.org", valid_until=1, error="No A record.")
        with monkeypatch.context() as patch:
            # This watch ends after the first statuses, as if the time were up.
            patch.setattr(
                domains, "_watch_certificate_configs", lambda c, *_: (x for x in c.configs.list())
            )
            for line in (COMMANDS[0], *COMMANDS):
                code, text = swarmctl(line)
                assert "https://a.org has no certificate. No A record." in text
                assert code == 1

        client.configs.remove("certificates.a.org")
        write_status(client, "a.org", valid_until=YEAR_2100_S)
        for line in COMMANDS:
            code, text = swarmctl(line)
            is_service = line.startswith("service")
            said = (
                "has a certificate, valid until 2100-01-01." if is_service else "shop: is stopped"
            )
            assert said in text
            assert code == 0

    with Client.from_env() as client:
        await asyncio.to_thread(run)


async def test_refused_domain_is_reported_with_its_line(swarmctl, monkeypatch) -> None:
    def run() -> None:
        swarmctl("network create swarm-proxy")
        rights = "--role deployer --stack My.shop --stack blog"
        stranger = swarmctl(f"user create eve {rights} --domain b.org")[1].split()[0]
        owner = swarmctl(f"user create ci {rights} --domain a.org")[1].split()[0]
        monkeypatch.setenv("SWARM_TOKEN", stranger)
        assert "compose.yaml:5: " in swarmctl("stack deploy -d My.shop")[1]
        monkeypatch.setenv("SWARM_TOKEN", owner)
        assert "Creating service" in swarmctl("stack deploy -d My.shop")[1]
        assert "compose.yaml:5: " in swarmctl("stack deploy -d blog")[1]

    await asyncio.to_thread(run)


async def test_lowest_role_sees_certificates_arrive(swarmctl) -> None:
    def run() -> None:
        spec = api.UserSpec(annotations=api.Annotations(name="vi"), role=api.USER_ROLE_VIEWER)
        with Client.from_env({"SWARM_TOKEN": client.users.create(spec)}) as viewer:
            with pytest.raises(SwarmError, match="has reported nothing"):
                list(domains.wait_for_certificates(viewer, ["a.org"], timeout_s=0.1))
            arrivals = domains.wait_for_certificates(viewer, ["a.org", "b.org"])
            for domain in ("b.org", "a.org"):
                write_status(client, domain, valid_until=YEAR_2100_S)
                assert next(arrivals)[0] == domain
            assert not list(arrivals)

    with Client.from_env() as client:
        await asyncio.to_thread(run)


@pytest.mark.parametrize(
    ("awaited", "timeout_s", "arrived", "waited_s"),
    [
        (range(100), None, 100, 500),
        # The last domain waits behind the others, which belong to another stack.
        ([99], None, 1, 500),
        ([*range(10), "typo"], None, 10, 170),
        (["typo"], None, 0, 120),
        (["unknown"], None, 0, 620),
        (range(100), 300, 60, 300),
    ],
)
def test_wait_lasts_while_certificates_arrive(
    monkeypatch, awaited, timeout_s: int | None, arrived: int, waited_s: int
) -> None:
    def report(domain: str, **progress) -> api.WatchResponse:
        answer = api.WatchResponse()
        annotations = answer.events.add().object.config.spec.annotations
        annotations.name = f"certificates.{domain}"
        annotations.labels.update(to_labels(Progress(domain, "", **progress)))
        return answer

    @contextmanager
    def limit_time(_client, seconds: float):
        def watch(_request):
            yield report("typo.org", **FAILED)
            for _ in range(round(seconds / 5)):
                clock.now += 5
                # After the first hundred, these are renewals.
                yield report(f"{(clock.now // 5 - 1) % 100}.org", valid_until=YEAR_2100_S)

        yield Mock(cluster=Mock(watch=watch))

    clock = Mock(now=0, time=lambda: 1e9, monotonic=lambda: clock.now)
    monkeypatch.setattr(domains, "time", clock)
    monkeypatch.setattr(domains, "limit_time", limit_time)
    client, names = Mock(configs=Mock(list_certificates=list)), [f"{one}.org" for one in awaited]
    found: list[object] = []
    with nullcontext() if arrived == len(names) else pytest.raises(SwarmError, match="no certif"):
        found.extend(domains.wait_for_certificates(client, names, timeout_s))
    assert (len(found), clock.now) == (arrived, waited_s)


def test_site_gets_a_second_visit_after_a_long_round(monkeypatch) -> None:
    def visit_sites(_client):
        yield api.SiteAnswer(url="a", status=200 if clock.now else 502)
        clock.now += 60

    clock = Mock(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr(health, "time", clock)
    monkeypatch.setattr(health, "visit_sites", visit_sites)
    assert health.wait_for_sites(Mock(), {"a": 200}) == []


async def test_deployer_asks_only_for_its_own_certificates(swarmctl, monkeypatch) -> None:
    def list_requested() -> list[str]:
        labels = (config.spec.annotations.labels for config in client.configs.list())
        return [one["swarm.certificate"] for one in labels if one["retry"] == "requested"]

    def run() -> None:
        swarmctl("network create swarm-proxy")
        rights = "--role deployer --stack shop --domain a.org"
        monkeypatch.setenv("SWARM_TOKEN", swarmctl(f"user create ci {rights}")[1].split()[0])
        swarmctl("stack deploy -d shop")
        write_status(client, "b.org", **FAILED)
        for line in ("stack deploy -d shop", "service update -d --force shop_web"):
            write_status(client, "a.org", **FAILED)
            assert swarmctl("stack deploy --plan shop")[0] == 0
            assert list_requested() == []
            assert swarmctl(line)[0] == 0
            assert list_requested() == ["a.org"]
            client.configs.remove("certificates.a.org")

    with Client.from_env() as client:
        await asyncio.to_thread(run)


async def test_wildcard_without_provider_fails_immediately(swarmctl) -> None:
    def run() -> None:
        swarmctl("service create -d --name traefik_certificates --replicas 0 swarm/demo")
        swarmctl("network create swarm-proxy")
        said = swarmctl("service create -d --replicas 0 --domain *.a.org:80 swarm/demo")[1]
        assert "*.a.org gets no certificate without your DNS provider" in said
        write_status(client, "a.org", note=NO_PROVIDER)
        with pytest.raises(SwarmError, match="DNS_PROVIDER=NAME") as raised:
            list(domains.wait_for_certificates(client, ["a.org", "b.org"]))
        assert "b.org" not in str(raised.value)

    with Client.from_env() as client:
        await asyncio.to_thread(run)


async def test_certificate_near_its_end_is_a_problem(swarmctl) -> None:
    def run() -> None:
        write_status(client, "b.org", valid_until=YEAR_2100_S, warn_at=YEAR_2100_S - 1)
        write_status(client, "a.org", valid_until=YEAR_2100_S, warn_at=1)
        text = "The certificate of a.org must be renewed. Valid until 2100-01-01"
        until(lambda: text in swarmctl("explain cluster")[1], WAIT_S)
        assert "b.org" not in swarmctl("explain cluster")[1]

    with Client.from_env() as client:
        await asyncio.to_thread(run)


async def test_password_is_hidden_and_its_loss_is_reported(swarmctl, tmp_path) -> None:
    def run() -> None:
        swarmctl("network create swarm-proxy")
        locked = FILE.replace("a.org:80", "{name: a.org, port: 80, passwords: {ann: hunter2}}")
        (tmp_path / "locked.yaml").write_text(locked)
        (tmp_path / "plain.yaml").write_text(FILE.replace("a.org:80", ""))
        swarmctl("stack deploy -d shop")
        for line in (
            "stack deploy --plan -c locked.yaml shop",
            "stack deploy -d -c locked.yaml shop",
            "service inspect shop_web",
            "service inspect --pretty shop_web",
        ):
            text = swarmctl(line)[1]
            assert "$2b$" not in text
            assert "ann" in text or " -d " in line
        assert "$2b$" in swarmctl("stack deploy --plan --show-values shop")[1]
        for flag in ("--plan", "-d"):
            assert "a.org no longer has a password" in swarmctl(f"stack deploy {flag} shop")[1]
        assert "no longer serves a.org" in swarmctl("stack deploy -d -c plain.yaml shop")[1]

    await asyncio.to_thread(run)
