"""The documentation's commands that need SSH work as they stand, in a terminal."""

import shlex

import pytest

from tests.support.pages import DOCS, HTTPS_PAGE, PAGES, README, blocks_of
from tests.support.ssh.releases import NEXT
from tests.support.ssh.site import SshSite, start_site

TUTORIAL = DOCS / "start" / "three-machines.md"
NODES_PAGE = DOCS / "how-to" / "add-and-remove-nodes.md"
TYPE_PASSWORD = """for prompt in 'Password of' Repeat; do
    until grep -q "$prompt" screen; do grep -q '^Script done' screen && exit; sleep 0.1; done
    echo correct horse battery
done"""


def type_block(site: SshSite, block: str) -> None:
    command = shlex.quote(f"stty cols 100; set -e; {block}")
    site.run(f": >screen; ({TYPE_PASSWORD}) | TERM=xterm script -qfec {command} screen")


@pytest.mark.timeout(1200)
def test_reader_creates_grows_and_upgrades_a_cluster() -> None:
    commands = {
        page: "".join(b.text for b in blocks_of(page) if b.is_run and b.machine == "laptop")
        for page in PAGES
        if page not in (README, HTTPS_PAGE)
    }
    first_line = TUTORIAL.read_text().splitlines().index("## Run a service")
    *uses, removal = (block.text for block in blocks_of(TUTORIAL) if block.line > first_line)
    with start_site("n1", "n2", "n3", "n4") as site:
        for block in (commands.pop(TUTORIAL), *uses, commands.pop(NODES_PAGE)):
            type_block(site, block)

        site.install_swarmctl(f"{NEXT}+later")
        type_block(site, commands.pop(DOCS / "how-to/upgrade.md"))
        assert site.list_nodes("EngineVersion") == dict.fromkeys(site.nodes, f"{NEXT}+later")

        for node in site.nodes.values():
            node.shell(removal)
            assert not any(node.path("/opt").glob("swarm*"))
    assert not any(commands.values()), "Run the new commands here."
