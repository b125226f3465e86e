"""Gives a repository its two keys, and refuses one that the derived key doesn't open.

See docs/design/backups.md.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from swarm import api
from swarm.worker.volumes.backups.restic import MissingRepository, Restic, WrongPassword
from swarm.worker.volumes.outcome import StepFailed


async def prepare_repository(owner: Restic, step: api.PrepareRepositoryStep) -> api.StepResult:
    """Make sure that the step's key opens the repository, as far as its use allows.

    `owner` has the user's password. Raise StepFailed.
    """
    keyed = owner.with_password(step.key, step.key_hint)
    if step.use != api.REPOSITORY_USE_BACKUP:
        try:
            await keyed.list_keys()
        except WrongPassword:
            await _admit_key(owner, step)
        return api.StepResult()
    # Both passwords are tried at the same time.
    listing, confirming = tasks = (
        asyncio.create_task(keyed.list_snapshots()),
        asyncio.create_task(_confirm_hints(owner, keyed)),
    )
    await asyncio.gather(*tasks, return_exceptions=True)
    try:
        listed = listing.result()
    except MissingRepository:
        # The key comes first, because it proves that this repository is the owner's.
        await keyed.create()
        await keyed.add_password(owner.password)
        return api.StepResult(
            is_last_missing=bool(step.last_backup_id),
            key_ids=await _identify_keys(owner, keyed),
            is_repository_new=True,
        )
    except WrongPassword:
        error = (
            f"Repository {owner.name} has another key than its owner. It may have "
            "been swapped, or was made with another target name or password. Put the right one "
            "back, or move this one away so that the next backup creates a new one."
        )
        return api.StepResult(error=error, is_last_missing=True)
    try:
        key_ids = confirming.result() or await _identify_keys(owner, keyed)
    except WrongPassword:
        if listed:
            raise
        # The attempt that created the repository was interrupted.
        await keyed.add_password(owner.password)
        key_ids = await _identify_keys(owner, keyed)
    ids = {"", *(stored.backup.id for stored in listed if stored)}
    return api.StepResult(is_last_missing=step.last_backup_id not in ids, key_ids=key_ids)


async def _admit_key(owner: Restic, step: api.PrepareRepositoryStep) -> None:
    """Add the step's key to a restore's repository that it doesn't open, or refuse to."""
    if step.use == api.REPOSITORY_USE_RESTORE:
        await owner.add_password(step.key)
        return
    await owner.list_keys()
    raise describe_swap(owner)


def describe_swap(restic: Restic) -> StepFailed:
    """Return the error for a restore whose repository the derived key doesn't open."""
    return StepFailed(
        f"Repository {restic.name} has another key than its owner, so it may have been swapped. "
        "Put the right one back. If you have replaced it yourself, remove the target and add "
        "it again."
    )


async def _confirm_hints(owner: Restic, keyed: Restic) -> api.KeyIds | None:
    """Return the hints if the user's password works and the repository still has their files."""
    hints = (owner.key_hint, keyed.key_hint)
    # Without hints, `_identify_keys` tries the password, and says what is wrong.
    with suppress(StepFailed):
        present = await owner.list_keys() if all(hints) else []
        if all(any(key.startswith(hint) for key in present) for hint in hints):
            return api.KeyIds(of_password=owner.key_hint, of_key=keyed.key_hint)
    return None


async def _identify_keys(owner: Restic, keyed: Restic) -> api.KeyIds | None:
    """Return the ids of the key files. Raise StepFailed unless the user's password works."""
    # This needs a lock, which a full target or another restic may prevent.
    with suppress(StepFailed):
        of_password, others = await owner.identify_key()
        of_key = others[0] if len(others) == 1 else (await keyed.identify_key())[0]
        return api.KeyIds(of_password=of_password, of_key=of_key)
    await owner.list_keys()
    return None
