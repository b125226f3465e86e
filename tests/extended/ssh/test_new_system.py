"""Nodes survive the step from Debian 12's Python to Debian 13's, and then move to the new one."""

import pytest

from tests.support.ssh.faults import start_swarmd, stop_swarmd
from tests.support.ssh.site import NEXT_DEBIAN, start_site
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(1200)

INIT = "swarmctl init ssh://root@n1 ssh://root@n2"
REPLACE_PYTHON = f"""
exec 2>&1 </dev/null
export DEBIAN_FRONTEND=noninteractive
echo 'deb [trusted=yes] file:{NEXT_DEBIAN} ./' >>/etc/apt/sources.list
printf '#!/bin/sh\\nexit 101\\n' | install /dev/stdin /usr/sbin/policy-rc.d
apt-get update
apt-get install -y --no-install-recommends python3 python3-venv python3-pip-whl
apt-get autoremove -y --purge python3.11-minimal libpython3.11-minimal
test ! -e /usr/bin/python3.11 -a ! -e /usr/lib/python3.11/os.py
# The upgrade includes sshd, whose old process accepts no more logins.
kill $(cat /run/sshd.pid)
while ss -Hltn sport = 22 | grep -q .; do sleep 0.1; done
/usr/sbin/sshd >/dev/null 2>&1
"""
# Debian 13 still has all libraries of the old Python, so this makes it ask for an older one.
LOSE_LIBRARY = "sed -i s/libffi.so.8/libffi.so.7/ /opt/swarm/python/lib/*/lib-dynload/_ctypes.*"


def test_nodes_survive_the_removal_of_their_python() -> None:
    with start_site("n1", "n2") as site:
        n1, n2 = site["n1"], site["n2"]
        site.run(INIT)
        site.run("swarmctl service create -q --name web -p 8080:8000 swarm/demo")
        ids, page = site.list_nodes("ID"), site.run("curl -fsS n1:8080")

        for node in (n1, n2):
            node.shell(REPLACE_PYTHON)
        until(lambda: site.run("swarmctl node ls").count("`swarmctl cluster upgrade`") == 2)
        site.run("swarmctl exec web true")
        stop_swarmd(n2)
        start_swarmd(n2)
        site.await_ready_nodes()
        site.run("swarmctl service create -q --name new --mode global swarm/demo")

        stop_swarmd(n1)
        n1.shell(LOSE_LIBRARY)
        assert "swarmctl cluster upgrade ssh://root@n1" in n1.shell("! swarmd 2>&1")
        site.run(INIT)
        site.run("swarmctl cluster upgrade --password-file <(echo correct horse battery)")

        for node in (n1, n2):
            assert node.shell("/opt/swarm/bin/python -V").startswith("Python 3.13.")
        assert "old Python" not in site.run("swarmctl node ls")
        assert (site.list_nodes("ID"), site.run("curl -fsS n1:8080")) == (ids, page)
