"""A request for a notification channel is validated, and no error reveals its URL."""

from random import Random

import pytest

from swarm import api
from swarm.manager.core.controlapi.cluster import channels
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import RandomIds
from swarm.model.limits import CHANNELS_MAX

URL = "NTFYS://me:hunter2@example.com/alerts"
IDS = RandomIds(Random(1).getrandbits)


def create(store, name="ops", url=URL, stack="") -> api.Channel:
    request = api.CreateChannelRequest(name=name, url=url, stack=stack)
    transaction = channels.create(store, request, IDS, "")
    store.apply(store.applied_index + 1, 1, api.LogPayload(transactions=[transaction]))
    return store.get_by_name(api.Channel, name)


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"name": URL}, "belongs on standard input"),
        ({"stack": URL}, "belongs on standard input"),
        ({"name": ""}, "the channel needs a name"),
        ({"name": "taken"}, "taken"),
        ({"stack": "a b"}, "stack name 'a b' is invalid"),
        ({"url": f"{URL} {URL}"}, "needs one URL"),
    ],
)
def test_invalid_channel_is_rejected_without_its_password(store, fields, why):
    create(store, "taken")
    with pytest.raises(InvalidRequest, match=why) as rejected:
        create(store, **fields)
    assert "hunter2" not in rejected.value.message


def test_channels_are_stored_up_to_the_limit(store):
    for number in range(CHANNELS_MAX):
        row = create(store, f"ops{number}", stack="shop")
        assert (row.url, row.scheme, row.stack) == (URL, "ntfys", "shop")
    with pytest.raises(InvalidRequest, match="at most 16 channels"):
        create(store)
