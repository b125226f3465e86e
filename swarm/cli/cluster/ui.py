"""`swarmctl ui`: serves the dashboard and opens it in the browser."""

from __future__ import annotations

import asyncio
import errno
import ipaddress
import socket
import sys
import tempfile
import threading
import webbrowser
from collections.abc import Generator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.flags import Value, docker_bool_option, list_option, metavar
from swarm.cli.framework.session import Session
from swarm.gateways.dashboard.access import IpNetwork, Login, NamedByProxy, Policy, ReadOnly
from swarm.model.networks.networks import join_host_port, partition_host_port

_DEFAULT_HOST, _DEFAULT_PORT = "127.0.0.1", 8377


def _parse_address(text: str) -> tuple[str, int]:
    host, port = partition_host_port(text)
    if not (host and port.isdecimal() and int(port) <= 65535):
        raise ValueError("use HOST:PORT, such as 0.0.0.0:8377")
    return host, int(port)


def _parse_url(text: str) -> str:
    if urlsplit(text).scheme not in ("http", "https"):
        raise ValueError("the address must begin with http:// or https://")
    return text.rstrip("/")


@docker_command("ui", help="Watch and change the cluster in your browser")
@list_option("--allow-host", help="Let browsers use this host name in the address")
@click.option("--grafana", type=Value("URL", _parse_url), help="Link to this Grafana for graphs")
@click.option(
    "--listen",
    type=Value("HOST:PORT", _parse_address),
    help=f"Listen on this address (default {_DEFAULT_HOST}:{_DEFAULT_PORT})",
)
@docker_bool_option("--no-browser", help="Only print the link")
@list_option(
    "--proxy",
    type=Value("CIDR", ipaddress.ip_network),
    help="Accept only requests from an HTTPS proxy at these addresses",
)
@docker_bool_option("--read-only", help="Let everybody look without a login, and change nothing")
@click.option("--tls-cert", type=metavar("FILE"), help="Serve HTTPS with this certificate")
@click.option("--tls-key", type=metavar("FILE"), help="Read the certificate's key from this file")
@click.option(
    "--user-header", type=metavar("HEADER"), help="Read the user's name from this header of a proxy"
)
@click.pass_obj
def ui(
    session: Session,
    allow_host: tuple[str, ...],
    grafana: str | None,
    listen: tuple[str, int] | None,
    no_browser: bool,
    proxy: tuple[IpNetwork, ...],
    read_only: bool,
    tls_cert: str | None,
    tls_key: str | None,
    user_header: str | None,
) -> None:
    from swarm.gateways.dashboard import server

    try:
        tls = server.TlsFiles(Path(tls_cert), Path(tls_key or tls_cert)) if tls_cert else None
    except OSError as error:
        raise CliError(
            f"Cannot use the certificate {tls_cert}: {error.strerror}. Check --tls-cert and "
            "--tls-key.",
            EXIT_USAGE,
        ) from None
    if tls_key and not tls:
        raise CliError("--tls-key needs --tls-cert.", EXIT_USAGE)
    is_personal = not (read_only or proxy or tls)
    policy = _choose_policy(read_only, user_header, has_proxy=bool(proxy), has_link=is_personal)
    allowed_hosts = {name.lower() for value in allow_host for name in value.split(",") if name}
    with ExitStack() as cleanup:
        listening = cleanup.enter_context(_open_socket(listen, only_loopback=is_personal))
        # Fail early if no manager answers. This call works even if the managers have no leader.
        session.client.daemon.info()
        if not is_personal:
            _check_admin(session)
        link = _link_to(listening, "https" if tls else "http", policy)
        click.echo(link)
        click.echo("The dashboard runs until you press Ctrl-C.", err=True)
        if is_personal and not no_browser and _has_browser(session.environment):
            with suppress(OSError):
                cleanup.enter_context(_open_browser(server.redirect_page(link)))
        settings = server.Settings(policy, proxy, tls, allowed_hosts, grafana or "")
        asyncio.run(server.serve(session.client, listening, settings))


def _choose_policy(
    read_only: bool, user_header: str | None, *, has_proxy: bool, has_link: bool
) -> Policy:
    if not user_header:
        return ReadOnly() if read_only else Login(has_link=has_link)
    if read_only:
        raise CliError("A read-only dashboard has no users. Remove one of the flags.", EXIT_USAGE)
    if not has_proxy:
        raise CliError(
            "--user-header needs --proxy. Otherwise anybody could claim to be an admin.", EXIT_USAGE
        )
    return NamedByProxy(user_header)


def _check_admin(session: Session) -> None:
    """Raise CliError unless the managers will let this process act as the dashboard's visitors."""
    spec = session.client.users.get_caller().user.spec
    if spec.role != api.USER_ROLE_ADMIN:
        raise CliError(
            f"User {spec.annotations.name} may not run a dashboard for other people. Run `swarmctl "
            "ui` without flags, or ask an admin."
        )


def _open_socket(listen: tuple[str, int] | None, *, only_loopback: bool) -> socket.socket:
    """Listen on the given address. Without one, use any free port if the default port is taken."""
    host, port = listen or (_DEFAULT_HOST, _DEFAULT_PORT)
    try:
        family, *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        if only_loopback and not ipaddress.ip_address(address[0]).is_loopback:
            raise CliError(
                f"A login on {host} needs TLS. Add --tls-cert and --tls-key, or name a proxy that "
                "has HTTPS with --proxy. To let everybody look without a login, add --read-only.",
                EXIT_USAGE,
            )
        return socket.create_server(address, family=family)
    except (OSError, UnicodeError) as error:
        if listen is None and isinstance(error, OSError) and error.errno == errno.EADDRINUSE:
            return socket.create_server((host, 0))
        raise CliError(f"Cannot listen on {host}:{port}: {error}. Change --listen.") from error


def _link_to(listening: socket.socket, scheme: str, policy: Policy) -> str:
    host, port, *_ = listening.getsockname()
    url = f"{scheme}://{join_host_port(host, port)}/"
    return f"{url}login?code={policy.code}" if isinstance(policy, Login) and policy.code else url


def _has_browser(environment: Mapping[str, str]) -> bool:
    """Return False on a server without a screen, where Python would start a text browser."""
    has_screen = any(environment.get(name) for name in ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY"))
    return has_screen or sys.platform != "linux"


@contextmanager
def _open_browser(page: str) -> Generator[None]:
    """Open a private file with this HTML, which keeps the login code out of the process list."""
    # Browsers that are installed as a snap can read the home folder, but not /tmp.
    with tempfile.NamedTemporaryFile("w", dir=Path.home(), prefix="swarm-", suffix=".html") as file:
        file.write(page)
        file.flush()
        url = Path(file.name).as_uri()
        threading.Thread(target=webbrowser.open, args=(url,), daemon=True).start()
        yield
