"""Rows in the PostgreSQL of `write_postgres_image`, which must have psql and the user `shop`."""

from shlex import quote

from tests.support.networks.lab import Node
from tests.support.waiting import until

_BATCH = 1000
# PostgreSQL trusts 127.0.0.1, but asks for the password at the container's own address.
_PSQL = (
    'PGPASSWORD="$(cat $POSTGRES_PASSWORD_FILE)" psql -h "$(busybox hostname)" -U shop -qAt -c "$0"'
)


class Rows:
    """Remembers how many rows one database must have."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._count = 0

    def check_and_add(self, enter: str) -> None:
        """Assert that all rows are there, and add more. `enter` is like "docker exec db"."""

        def query(sql: str) -> str:
            return self._node.shell(f"{enter} sh -c {quote(_PSQL)} {quote(sql)} 2>&1 || true")

        until(lambda: query("SELECT 1") == "1\n", saying=f"PostgreSQL answers to {enter}")
        if not self._count:
            assert query("CREATE TABLE orders (n int)") == ""
        assert query("SELECT count(*) FROM orders") == f"{self._count}\n"
        assert query(f"INSERT INTO orders SELECT generate_series(1, {_BATCH})") == ""
        self._count += _BATCH
