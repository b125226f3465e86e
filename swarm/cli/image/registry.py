"""`swarmctl registry`: the addresses and the certificate of the cluster's own registry."""

from __future__ import annotations

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.session import Session
from swarm.model.quoting import join_words, quote_word

# Podman, buildah and skopeo also read certificates from Docker's certificate folder.
_TRUST_SCRIPT = """\
# Run this as root to let Docker, Podman, buildah and skopeo trust the cluster's registry.
set -e
for address in {addresses}; do
  mkdir -p "/etc/docker/certs.d/$address"
  printf %s {certificate} >"/etc/docker/certs.d/$address/swarm-ca.crt"
done"""


registry = DockerGroup("registry", help="Manage the registry that CI pushes images to")


@registry.command("address", help="Show the addresses of the registry, or change them")
@flags.list_option("--add", help="Add a DNS name or public IP address that leads to a manager")
@flags.list_option("--rm", help="Remove an added host")
@click.pass_obj
def address(session: Session, add: tuple[str, ...], rm: tuple[str, ...]) -> None:
    if add or rm:
        _require_registry(session)
        session.client.registry.update(api.UpdateRegistryRequest(add_hosts=add, remove_hosts=rm))
    click.echo("\n".join(_require_registry(session).addresses))


@registry.command("trust", help="Print a script that makes Docker trust the registry")
@flags.docker_bool_option("--certificate", help="Print only the certificate to trust")
@click.pass_obj
def trust(session: Session, certificate: bool) -> None:
    found = _require_registry(session)
    pem = found.root_certificate_pem.decode()
    script = _TRUST_SCRIPT.format(
        addresses=join_words(found.addresses), certificate=quote_word(pem)
    )
    click.echo(pem.rstrip() if certificate else script)


def _require_registry(session: Session) -> api.GetRegistryResponse:
    found = session.client.registry.get()
    if not found.addresses:
        raise CliError(
            'The registry is off. On a manager, add registry-addr = "0.0.0.0" to '
            "/etc/swarm/swarmd.toml, and run `systemctl restart swarmd`."
        )
    return found
