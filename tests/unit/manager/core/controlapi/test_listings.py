"""The beginning of an id chooses a backup only if there is no doubt."""

import pytest
from swarm.manager.core.controlapi.listings import Listing

from swarm import api
from swarm.manager.core.errors import InvalidRequest


@pytest.mark.parametrize(("prefix", "why"), [("a", "2 backups begin with a"), ("b", "no backup b")])
def test_prefix_must_match_exactly_one_backup(prefix, why):
    listing = Listing("volume data", "", [api.VolumeBackup(id="a1"), api.VolumeBackup(id="a2")])
    with pytest.raises(InvalidRequest, match=why):
        listing.find(prefix)
