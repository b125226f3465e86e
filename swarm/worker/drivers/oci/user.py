"""Looks up `--user` and `--group` in a container's /etc/passwd and /etc/group."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from swarm.worker.runtime.driver import RuntimeRefused


class ContainerUser(NamedTuple):
    uid: int
    gid: int
    groups: tuple[int, ...]
    home: str


def resolve_user(user: str, groups: tuple[str, ...], passwd: str, group: str) -> ContainerUser:
    """Resolve `name|uid[:name|gid]` by Docker's rules, with "" meaning root.

    Raise RuntimeRefused if the image has no such user or group.
    """
    name, _, group_name = user.partition(":")
    accounts = _parse_rows(passwd, 7)
    wanted = name or "0"
    account = next((row for row in accounts if wanted in (row[0], row[2])), None)
    if account is None and not _is_id(wanted):
        raise RuntimeRefused(f'User "{name}" is not in the image.', "user")
    uid = int(account[2]) if account else int(wanted)
    gid = int(account[3]) if account else 0
    home = account[5] if account else "/"
    member_of: list[int] = []
    if group_name:
        gid = _group_id(group_name, group, "user")
    elif account:
        rows = _parse_rows(group, 4)
        member_of = [int(row[2]) for row in rows if account[0] in row[3].split(",")]
    member_of += [_group_id(extra, group, "groups") for extra in groups]
    extra_groups = tuple(dict.fromkeys(number for number in member_of if number != gid))
    return ContainerUser(uid, gid, extra_groups, home or "/")


def _group_id(name: str, group: str, field: str) -> int:
    for row in _parse_rows(group, 4):
        if row[0] == name:
            return int(row[2])
    if _is_id(name):
        return int(name)
    raise RuntimeRefused(f'Group "{name}" is not in the image.', field)


def _parse_rows(text: str, columns: int) -> Iterator[list[str]]:
    """Yield the valid rows one by one, because an image's file can have millions of lines."""
    rows = (line[0].strip().split(":", columns) for line in re.finditer(r".+", text))
    ids = (2, 3) if columns == 7 else (2,)
    return (row for row in rows if len(row) >= columns and all(_is_id(row[index]) for index in ids))


def _is_id(text: str) -> bool:
    """Return True if the text is a number that Linux accepts as a user or group id."""
    return text.isascii() and text.isdigit() and len(text) <= 10 and int(text) < 2**32 - 1
