"""The steps of the test. Each returns a note for the report, or fails with the reason."""

import io
import json
import platform
import re
import secrets
import shlex
import shutil
import socket
import tarfile
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path

import yaml

from swarm.client.endpoints import parse_ssh_address
from swarm.client.machines.machine import Machine
from tests.support.paths import EXAMPLES, ROOT
from tests.support.readme.laptop import WAIT_S, Customer, Laptop, wait_for

_README, _LEAVING_PAGE = ROOT / "README.md", ROOT / "docs/how-to/leave.md"
_FAILOVER = "40s"
_CUT_S = 150  # The standby must take over within this time.
# The kernel ends the cut when the set's elements expire. No process can fail and lock you out.
_CUT = """table inet readme_test {{
  set cut {{ type ifname; timeout {seconds}s; elements = {{ {cards} }}; }}
  chain in {{ type filter hook prerouting priority raw; iifname @cut drop; }}
  chain out {{ type filter hook postrouting priority raw; oifname @cut drop; }}
}}"""
# The test would delete or disturb these.
_LIST_VALUABLES = """ls -d /var/lib/swarm/* /srv/{shop,shop-secrets,cache} \
  /var/lib/docker/{swarm/state.json,containers/*,volumes/*/} 2>/dev/null || true"""
_DESCRIBE = "echo $(uname -rm), $(nproc) CPUs, $(awk '/^MemTotal/ {print $2, $3}' /proc/meminfo)"
_PREPARE_FILES = """umask 022; mkdir config site uploads
echo hello | tee config/file >site/index.html
echo deleted later >uploads/old
echo default >settings.ini"""
_WRITE_FILES = """swarmctl compose exec -T db sh -c 'echo report >/exports/file'
swarmctl compose exec -T --user 0 web sh -ec '
  rm /uploads/old; echo photo >/uploads/new; echo page >/cache/file; echo saved >/settings.ini
  chown 7:8 /uploads /uploads/new /settings.ini; chmod 750 /uploads'"""
# These commands must print the same after a restore, and on Docker.
_READ_FILES = (
    "db cat /exports/file",
    "--user 0 web sh -c 'cat /config/* /www/* /uploads/* /cache/* /settings.ini'",
    "--user 0 web ls -ldn /uploads /uploads/new /cache /settings.ini | awk '{print $1, $3, $4}'",
)
_LIST_ORDERS = "db psql -h 127.0.0.1 -U shop -Atc 'SELECT id FROM orders'"
# Debian 13 has Docker's client in its own package. Debian 12 has no package with `docker compose`.
_START_DOCKER = """export DEBIAN_FRONTEND=noninteractive
install='apt-get install -y -o DPkg::Lock::Timeout=600'
command -v curl || $install curl
command -v docker || $install docker-cli
if ! docker compose version; then
  plugin=/usr/local/lib/docker/cli-plugins/docker-compose
  release=https://github.com/docker/compose/releases/download/v5.5.1
  curl -fsSL --create-dirs -o $plugin $release/docker-compose-linux-$(uname -m)
  chmod +x $plugin
fi
systemctl start docker"""
_VISIT_CADDY = "curl -q -fsSk --noproxy '*' --connect-to ::127.0.0.1: https://shop.localhost/"


def _read_blocks(page: Path, language: str, heading: str = "") -> list[str]:
    text = page.read_text()
    return re.findall(rf"(?s)```{language}\n(.*?)```", text[text.index(heading) :])


class Story:
    """The README's commands deploy examples/shop. It also gets each kind of mount in leave.md."""

    def __init__(
        self,
        home: Path,
        machines: list[str],
        domain: str,
        bucket: str,
        keys: Path,
        advertise_addr: str,
    ) -> None:
        self._db_password, backup_password = secrets.token_hex(), secrets.token_hex()
        (home / "backup-password").write_text(backup_password)
        (home / "keys.env").symlink_to(keys.resolve())
        self._keys = dict(re.findall(r"(\w+)=['\"]?([^'\"\s]+)", keys.read_text()))
        hidden = [value for name, value in self._keys.items() if re.search("SECRET|TOKEN", name)]
        self.laptop = Laptop(home, [self._db_password, backup_password, *hidden])
        self.systems = [f"laptop: {platform.platform()}, Python {platform.python_version()}"]
        self._logins, self._domain, self._advertise_addr = machines, domain, advertise_addr
        self._bucket_folder = f"{home.name}-{secrets.token_hex(4)}"
        self._target = f"s3:{bucket.removeprefix('s3:').rstrip('/')}/{self._bucket_folder}"
        self._machine_by_name: dict[str, Machine] = {}
        self._cards_by_name: dict[str, set[str]] = {}

    def list_steps(self) -> Iterator[tuple[str, Callable[[], str | None]]]:
        yield "Check the keys, the domain and the machines", self.check_parameters
        yield "Prepare the shop", self.write_project
        block = _read_blocks(_README, "sh", "## From your laptop to HTTPS and backups")[0]
        for line in block.replace("\\\n", "").splitlines():
            command = line.partition(" #")[0].strip()
            yield f"`{re.split(' --| ssh:', command)[0]}`", partial(self.type_command, command)
        yield "Order at each address, write files, and back up", self.use_shop
        yield "Reboot the database's machine", self.reboot
        yield f"Cut the database off, with `--failover {_FAILOVER}`", self.cut_off
        yield "Restore from the bucket", self.restore
        yield "Go back to Docker Compose", self.leave
        yield "Uninstall", self.uninstall

    def check_parameters(self) -> None:
        self.systems.append(self.laptop.run("swarmctl --version").strip())
        for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
            assert name in self._keys, f"The file with the keys has no line {name}=VALUE."
        # Let's Encrypt limits failed attempts, so find wrong records before it does.
        found = []
        with suppress(socket.gaierror):
            found = socket.getaddrinfo(self._domain, 443, socket.AF_INET)
        addresses = sorted({str(one[4][0]) for one in found})
        assert len(addresses) == 3, f"The domain needs three A records, but has {addresses}."
        self._customer = Customer(self._domain, addresses)
        for login in self._logins:
            machine = Machine(parse_ssh_address(login), lambda *_: None)
            machine.take_survey()
            name, survey = machine.name, machine.survey
            hardware = self.laptop.run_on(machine, _DESCRIBE)
            self.systems.append(f"{name}: {survey.system}, {hardware}")
            assert not survey.cluster_id, f"{name} already belongs to a cluster."
            valuables = self.laptop.run_on(machine, _LIST_VALUABLES)
            assert not valuables, f"{name} isn't empty. Delete these, or take another:\n{valuables}"
            self._machine_by_name[name] = machine
            self._cards_by_name[name] = {one.name for one in survey.interfaces}

    def write_project(self) -> None:
        shutil.copytree(EXAMPLES / "shop/app", self.laptop.project / "app")
        self.laptop.run(_PREPARE_FILES)
        load = yaml.safe_load
        project = load((EXAMPLES / "shop/compose.yaml").read_text())
        https = load(_read_blocks(_README, "yaml", "## From your laptop")[0])["services"]["web"]
        blog = load(_read_blocks(_LEAVING_PAGE, "yaml")[0])
        project |= {key: blog[key] for key in ("volumes", "secrets")}
        db, web = (project["services"][name] for name in ("db", "web"))
        db["volumes"] = blog["services"]["db"]["volumes"]
        web["volumes"] = https["volumes"] + blog["services"]["web"]["volumes"]
        web["x-domains"] = [https["x-domains"][0].replace("shop.example.com", self._domain)]
        # Only one replica may write to the volumes, and Docker Compose has no schedules.
        del web["ports"], web["deploy"], project["services"]["report"]
        for check in (db["healthcheck"], web["healthcheck"]):
            check["interval"] = "2s"
            del check["start_interval"]  # Debian 12's Docker refuses it.
        (self.laptop.project / "compose.yaml").write_text(json.dumps(project, indent=2))

    def type_command(self, command: str) -> None:
        """Run a line of the README with the user's names. Flags replace the missing terminal."""
        words, stdin = command.split()[1:3], ""
        if words[0] == "init":
            flags = ["--advertise-addr", self._advertise_addr] if self._advertise_addr else []
            command = re.sub("ssh://.*", shlex.join([*self._logins, *flags]), command)
        elif words == ["addon", "enable"]:
            command += f" --yes --wait-timeout {WAIT_S}s"
        elif words == ["stack", "deploy"]:
            self.laptop.run("swarmctl secret create db_password -", self._db_password)
            command += f" --wait-timeout {WAIT_S}s"
        elif words == ["notify", "add"]:
            stdin = "json://localhost:9"  # Nobody gets these messages.
        self.laptop.run(re.sub(r"\bs3:\S+", shlex.quote(self._target), command), stdin)

    def use_shop(self) -> str:
        self._customer.order_everywhere()
        self.laptop.run(f"{_WRITE_FILES}\nswarmctl backup create shop")
        self._saved_orders, self._files = self._list_orders(), self._read_files()
        assert self._customer.list_lost(self._saved_orders) == []
        assert self._files.startswith("report\nhello\nhello\nphoto\npage\nsaved\n"), self._files
        return f"The bucket now has the folder {self._bucket_folder}"

    def reboot(self) -> str:
        with self._customer.ordering():
            machine, _ = self._await_standby()
            old_boot = machine.survey.identity

            def has_booted() -> bool:
                machine.take_survey()
                return machine.survey.identity != old_boot

            # The delay lets ssh return before the connection breaks.
            self.laptop.run_on(machine, "setsid -f sh -c 'sleep 2; systemctl reboot' &>/dev/null")
            wait_for(has_booted, f"{machine.name} has booted")
            self._await_standby()
        lost = self._customer.list_lost(self._list_orders())
        assert not lost, f"The reboot has lost {lost}."
        return self._customer.describe_outage(lost)

    def cut_off(self) -> str:
        self.laptop.run(f"swarmctl swarm update --failover {_FAILOVER}")
        with self._customer.ordering():
            old, standby = self._await_standby()
            cards = ", ".join(map(json.dumps, self._cards_by_name[old.name]))
            rules = _CUT.format(seconds=_CUT_S, cards=cards)
            cut = shlex.join(["sh", "-c", 'sleep 2; nft "$0"', rules])
            self.laptop.run_on(old, f"nft --check '{rules}'; setsid -f {cut} &>/dev/null")
            wait_for(lambda: self._list_nodes()[old.name] == "Down", f"{old.name} is down")
            wait_for(lambda: self._list_nodes()[old.name] == "Ready", f"{old.name} is back")
            assert self._await_standby()[0] is standby, "The standby hasn't taken over."
        tidy = "nft delete table inet readme_test || true; echo done"
        wait_for(lambda: self.laptop.run_on(old, tidy), f"{old.name} allows a login")
        explained = self.laptop.run("swarmctl explain cluster || true")
        (copied,) = set(re.findall(r" as of (.*?) UTC", " ".join(explained.split())))
        copied_at = datetime.fromisoformat(f"{copied}Z").timestamp()
        lost = self._customer.list_lost(self._list_orders())
        assert all(one.confirmed_at >= copied_at for one in lost), f"{lost} precede {copied}."
        return self._customer.describe_outage(lost)

    def restore(self) -> None:
        self._exec("--user 0 web sh -c 'rm /uploads/new; echo wrong >/settings.ini'", docker=None)
        assert self.laptop.run("swarmctl backup cp shop:uploads/new .; cat new") == "photo\n"
        self.laptop.run("swarmctl backup restore --force shop")
        assert self._list_orders() == self._saved_orders, "The orders differ from the backup's."
        assert self._read_files() == self._files, "The files differ from the backup's."
        self._customer.order_everywhere()

    def leave(self) -> str:
        """Follow leave.md on the machine that has neither the data nor its copy."""
        pair, orders = self._await_standby(), self._list_orders()
        (machine,) = (one for one in self._machine_by_name.values() if one not in pair)
        self._data_machine, self._docker_machine = pair[0], machine
        run = partial(self.laptop.run_on, machine)
        with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as archive:
            archive.add(self.laptop.project, "shop")
        # Without its Dockerfile, the shop can only run on the cluster's images.
        run("mkdir -p /srv; tar -xC /srv --exclude Dockerfile", packed.getvalue())
        run(_START_DOCKER)
        run("".join(self._read_leaving_page()[:-2]))
        wait_for(lambda: "sold" in run(_VISIT_CADDY), "the shop answers through Caddy")
        assert self._list_orders(machine) == orders, "The orders differ."
        assert self._read_files(machine) == self._files, "The files differ."
        return run("docker --version; docker compose version").replace("\n", ". ")

    def uninstall(self) -> None:
        *_, uninstall, read_disk = self._read_leaving_page()
        run = partial(self.laptop.run_on, self._data_machine)
        advice = re.sub(r"(?m)^ +(sudo )?", "", run(uninstall))
        assert read_disk in advice, advice
        read = "cat /mnt/live/*/shop_exports/_data/file"
        assert "report" in run(f"{read_disk}{read}; umount /mnt").splitlines()
        run("find /etc/swarm /var/lib/swarm -mindepth 1 -delete")
        for machine in self._machine_by_name.values():
            if machine is not self._data_machine:
                self.laptop.run_on(machine, f"{uninstall.strip()} --purge")
            self.laptop.run_on(machine, "test ! -e /opt/swarm-builds")
        assert "sold" in self.laptop.run_on(self._docker_machine, _VISIT_CADDY)
        remove = "(cd /srv/shop; docker compose down -v); rm -r /srv/{shop,shop-secrets,cache}"
        self.laptop.run_on(self._docker_machine, f"{remove}; systemctl stop docker.socket docker")

    def _read_leaving_page(self) -> list[str]:
        # The domain still leads to all machines, so Caddy gets a name that it signs by itself.
        names = {"example.com": "localhost", "blog-web": "shop-web shop-migrate", "blog": "shop"}
        blocks = _read_blocks(_LEAVING_PAGE, "sh")
        return [re.sub("|".join(names), lambda found: names[found[0]], one) for one in blocks]

    def _exec(self, arguments: str, docker: Machine | None) -> str:
        """Run a command in one of the shop's containers, in the cluster or on this Docker."""
        if docker is None:
            return self.laptop.run(f"swarmctl compose exec -T {arguments}").strip()
        script = f"cd /srv/shop; docker 2>/dev/null compose exec -T {arguments}"
        return self.laptop.run_on(docker, script)

    def _list_orders(self, docker: Machine | None = None) -> set[int]:
        return set(map(int, self._exec(_LIST_ORDERS, docker).split()))

    def _read_files(self, docker: Machine | None = None) -> str:
        return "\n".join(self._exec(arguments, docker) for arguments in _READ_FILES)

    def _list_nodes(self) -> dict[str, str]:
        rows = self.laptop.run("swarmctl node ls --format '{{.Hostname}} {{.Status}}'")
        return dict(map(str.split, rows.splitlines()))

    def _await_standby(self) -> tuple[Machine, Machine]:
        """Wait until the shop would survive the loss of any node. Return its node and standby."""

        def find_pair() -> list[str]:
            assert set(self._list_nodes().values()) == {"Ready"}, "A node is down."
            self.laptop.run("swarmctl drill")
            rows = self.laptop.run("swarmctl volume ls --format '{{.Name}} {{.Node}} {{.Standby}}'")
            return re.findall(r"(?m)^shop_exports (\S+) (\S+), \d s old$", rows)

        ((node, standby),) = wait_for(find_pair, "the standby has a fresh copy")
        return self._machine_by_name[node], self._machine_by_name[standby]
