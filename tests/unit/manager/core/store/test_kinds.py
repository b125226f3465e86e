"""Tests that the registry of stored types matches the protos and hides secret fields."""

from typing import get_args

from swarm import api
from swarm.manager.core.store.kinds import KINDS, TABLES, StoreObject, redacted


def test_every_stored_type_is_registered() -> None:
    in_proto = {field.name: field.message_type for field in api.Object.DESCRIPTOR.fields}
    assert {kind.field: kind.row_type.DESCRIPTOR for kind in KINDS} == in_proto
    assert {api.TABLE_UNSPECIFIED, *TABLES} == set(api.Table.values())
    assert {kind.row_type for kind in KINDS} == set(get_args(StoreObject))


def test_redacted_clears_secret_field_of_a_copy() -> None:
    for row in (
        api.Cluster(id="a", secrets=api.ClusterSecrets(worker_token="hidden")),
        api.RegistryLogin(id="a", registry_auth="hidden"),
        api.Secret(id="a", spec=api.SecretSpec(data=b"hidden")),
    ):
        assert redacted(row).id == "a"
        assert b"hidden" not in redacted(row).SerializeToString()
        assert b"hidden" in row.SerializeToString()
