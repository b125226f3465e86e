"""A context that was made through SSH has a tunnel to each manager, and nothing else."""

from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest

from swarm import api
from swarm.cli.cluster.context import save_context
from swarm.cli.framework.session import Session
from swarm.cli.machines import access
from swarm.client import SwarmError, contexts
from swarm.client.endpoints import SshAddress, parse_ssh_address

A, B = "ssh://root@a", "ssh://root@b"


def machine(address: SshAddress) -> Mock:
    return Mock(address=address, survey=Mock(node_id=address.host, listen_host="", join_port=2377))


def node(name: str, role: int = api.NODE_ROLE_MANAGER) -> api.NodeView:
    spec = {"role": role, "annotations": {"labels": {"swarm.ssh": f"ssh://root@{name}"}}}
    return api.NodeView(node={"id": name, "description": {"hostname": name}, "spec": spec})


@pytest.fixture
def session(tmp_path: Path, monkeypatch) -> Session:
    """Return a session whose cluster has two managers and a worker. The host "off" is dead."""
    fleet, client = Mock(), MagicMock()
    fleet().survey = lambda addresses: ([machine(a) for a in addresses if a.host != "off"], [])
    monkeypatch.setattr(access, "Fleet", fleet)
    client.nodes.list.return_value = [node("a"), node("b"), node("w", api.NODE_ROLE_WORKER)]
    return Session(context="shop", environment={"HOME": str(tmp_path)}, _client=client)


def change_hosts(session: Session, step, *hosts: str) -> list[str]:
    save_context(session.environment, contexts.Context("shop", "", hosts, ""))
    step(session)
    return list(contexts.load(session.environment, "shop").hosts)


@pytest.mark.parametrize(("error", "hosts"), [(None, (A,)), (SwarmError("prohibited"), ())])
def test_new_context_has_a_tunnel_if_it_works(session, monkeypatch, error, hosts) -> None:
    client = MagicMock()
    client().__enter__().daemon.info.side_effect = error
    monkeypatch.setattr(access, "Client", client)
    monkeypatch.setattr(access, "read_token", Mock())
    manager = machine(parse_ssh_address(A))
    manager.name, manager.create_admin.return_value = "first", "token"
    access.enter_cluster(session, manager)
    assert contexts.load(session.environment, "first").hosts == hosts


@pytest.mark.parametrize("is_ending", [False, True])
def test_init_renews_only_a_token_that_ends(session, monkeypatch, is_ending) -> None:
    manager, client = machine(parse_ssh_address(A)), MagicMock()
    manager.create_admin.side_effect = "new token of {}".format
    client.from_env().__enter__().users.get_caller().user.spec.role = api.USER_ROLE_ADMIN
    monkeypatch.setattr(access, "Client", client)
    monkeypatch.setattr(access, "read_token", Mock())
    monkeypatch.setattr(access, "cluster_id_of", lambda _: manager.survey.cluster_id)
    monkeypatch.setattr(access, "user_name_of", lambda _: "ben")
    monkeypatch.setattr(access, "is_ending", lambda _: is_ending)
    save_context(session.environment, contexts.Context("shop", "", (B,), "old"))
    access.enter_cluster(session, manager)
    token = "new token of ben" if is_ending else "old"
    assert contexts.load(session.environment, session.context) == ("shop", "", (A, B), token)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (["ssh://root@removed", A], [A, B]),
        (["ssh://anna@b"], ["ssh://anna@b", A]),
        (["a:2378"], ["a:2378"]),
        ([], []),
    ],
)
def test_ssh_context_follows_the_managers(session, before, after) -> None:
    assert change_hosts(session, access.follow_managers, *before) == after


def test_manager_without_a_login_removes_no_host(session, capsys) -> None:
    session.client.nodes.list().append(node("off"))
    assert change_hosts(session, access.follow_managers, "ssh://alias") == ["ssh://alias", A, B]
    assert "no tunnel to the manager off" in capsys.readouterr().err
