"""A release drops a column and deletes files, on three machines. extended/snapshots has more."""

import pytest

from tests.support.needs import POOL, needs
from tests.support.networks.lab import start_lab
from tests.support.volumes.notes import Notes, with_notes

pytestmark = [needs(*POOL, "python3-psycopg2"), pytest.mark.timeout(600)]


def test_one_command_brings_back_a_column_and_files() -> None:
    with start_lab("oci", workers=0) as lab:
        notes = Notes(lab)
        notes.deploy(1)
        notes.ask("POST /anna")
        assert "snapshot of" not in notes.deploy(2)
        notes.ask("POST /ben")
        damaged = {"schema": 2, "rows": ["anna", "ben"], "files": ["ben"]}
        assert notes.ask() == damaged

        assert "--force" in lab.swarmctl("stack rollback --with-data shop </dev/null 2>&1 || true")
        assert notes.ask() == damaged
        undo = "stack rollback --with-data --to 2 shop"
        assert undo in lab.swarmctl("stack rollback --with-data --force shop 2>&1")
        assert notes.ask() == with_notes("anna")

        lab.swarmctl(f"{undo} --force")
        assert notes.ask() == damaged
