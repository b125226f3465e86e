"""Call the dashboard's server as its page does, without a browser."""

from contextlib import asynccontextmanager


@asynccontextmanager
async def open_tab(http, dashboard, key="", **headers):
    async with http.ws_connect(f"{dashboard.url}/socket?key={key}", headers=headers) as socket:
        assert "hello" in await socket.receive_json()
        yield socket


async def call(socket, method, request):
    """Make a call, and return its first reply after waiting for its last."""
    call.last_id = getattr(call, "last_id", 0) + 1
    await socket.send_json({"id": call.last_id, "call": method, "request": request})
    replies = []
    while not replies or "item" in replies[-1]:
        if (reply := await socket.receive_json())["id"] == call.last_id:
            replies.append(reply)
    return replies[0]
