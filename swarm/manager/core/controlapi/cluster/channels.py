"""Validate requests for notification channels. No error quotes a URL, as it holds a password."""

import re

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.annotations import check_name
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Ids, View
from swarm.model.limits import CHANNELS_MAX

_URL = re.compile(r"([a-zA-Z][a-zA-Z0-9]{0,31})://\S+")


def create(view: View, request: api.CreateChannelRequest, ids: Ids, who: str) -> api.Transaction:
    if "://" in request.name or "://" in request.stack:
        raise InvalidRequest("The URL belongs on standard input, because it holds a password.")
    check_name("channel", request.name)
    if request.stack:
        check_name("stack", request.stack)
    if (url := _URL.fullmatch(request.url)) is None:
        raise InvalidRequest("A channel needs one URL, such as ntfys://ntfy.example.com/alerts.")
    objects.check_name_free(view, api.Channel, request.name)
    if len(view.rows(api.Channel)) >= CHANNELS_MAX:
        raise InvalidRequest(f"A cluster has at most {CHANNELS_MAX} channels. Remove one first.")
    row = api.Channel(
        id=ids.new(), name=request.name, url=request.url, scheme=url[1].lower(), stack=request.stack
    )
    return objects.create(row, who)
