"""Stand-ins for Let's Encrypt and Docker Hub, on the machine `outside` of a site."""

from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.https.images import load_images
from tests.support.https.programs import DOCKER_HUB, REGISTRY_PORT
from tests.support.https.site import replace_internet
from tests.support.images.registry import publish, serve_registry
from tests.support.linux.namespaces import enter_network
from tests.support.networks.lab import Node
from tests.support.ssh.site import SshSite


@contextmanager
def serve_internet(site: SshSite, folder: Path, caddy_sites: str = "") -> Generator[str]:
    """Serve the images of the add-on https, and those that you `publish` in `folder`/hub.

    Yield the root certificate of these servers.
    """
    machines = (site.others["outside"], site.laptop, *site.nodes.values())
    outside, laptop, *nodes = map(Node.on_machine, machines)
    root = replace_internet(outside, nodes, laptop, caddy_sites)
    for node in nodes:
        node.shell(f"echo {outside.address} {DOCKER_HUB} >>/etc/hosts")
        node.shell(f"echo '{root}' >>/etc/ssl/certs/ca-certificates.crt")
    with ExitStack() as cleanup:
        with enter_network(outside.process):
            cleanup.enter_context(serve_registry(folder / "hub", ("127.0.0.1", REGISTRY_PORT)))
        load_images(lambda image: publish(folder / "hub", image, "library/"), root, is_bare=True)
        yield root
