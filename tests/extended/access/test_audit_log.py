"""Each change has exactly one audit record, on every manager and in a backup.

See docs/design/security.md.
"""

import json
from concurrent.futures import ThreadPoolExecutor

from swarm import api
from swarm.client import Client
from tests.support.loopback.daemons import Daemon, Daemons, leader_of
from tests.support.waiting import WAIT_S, until

MARKER = "hunter2"
PASSPHRASE = "correct horse battery"
CHANGES = 200


def connect(*managers: Daemon) -> Client:
    return Client.from_env({}, hosts=[f"unix://{one.socket}" for one in managers])


def records_of(manager: Daemon) -> list[api.AuditRecord]:
    with connect(manager) as client:
        return [one for page in client.users.audit(api.AuditRequest()) for one in page.records]


def create_services(token: str, numbers: range) -> None:
    with Client.from_env({"SWARM_TOKEN": token}) as client:
        for number in numbers:
            spec = api.ServiceSpec(annotations=api.Annotations(name=f"s{number}"))
            spec.replicated.replicas = 0
            spec.task.container.image = "swarm/demo"
            spec.task.container.env.append(f"PASSWORD={MARKER}")
            client.services.create(spec)


def test_changes_have_one_record_although_leaders_die(daemons: Daemons) -> None:
    managers = daemons.cluster(3)
    with connect(*managers) as client:
        admin = api.UserSpec(annotations=api.Annotations(name="ann"), role=api.USER_ROLE_ADMIN)
        token = client.users.create(admin)
    with ThreadPoolExecutor(10) as threads:
        for first, last in ((0, 70), (70, 140), (140, CHANGES)):
            leader = leader_of(managers)
            before = leader.log().count('"service create"')
            shares = [range(first + n, last, 10) for n in range(10)]
            writers = [threads.submit(create_services, token, share) for share in shares]
            while leader.log().count('"service create"') < before + 10:
                assert not all(writer.done() for writer in writers), writers[0].result()
            leader.kill()
            for writer in writers:
                writer.result(2 * WAIT_S)
            leader.start()

    records = records_of(managers[0])
    names = [one.details.partition(":")[0] for one in records if one.action == "service create"]
    assert sorted(names) == sorted(f"s{number}" for number in range(CHANGES))
    assert [records_of(one) for one in managers[1:]] == [records, records]
    logs = "".join(one.log() for one in managers)
    lines = [line.partition(" audit ")[2] for line in logs.splitlines()]
    assert {json.loads(line)["Number"] for line in lines if line} == {r.number for r in records}
    assert MARKER not in f"{records}{logs}"
    assert token[-40:] not in logs

    with connect(*managers) as client:
        pieces = [piece.data for piece in client.cluster.backup(PASSPHRASE)]
    for one in managers:
        one.stop_hard()
    with connect(restored := daemons.new().start()) as client:
        requests = [api.RestoreRequest(settings=api.RestoreSettings(passphrase=PASSPHRASE))]
        client.daemon.restore(iter([*requests, *(api.RestoreRequest(data=d) for d in pieces)]))
    *same, backup = until(lambda: records_of(restored))
    assert (same, backup.action) == (records, "cluster backup")
