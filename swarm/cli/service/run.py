"""The `swarmctl service run` command."""

from __future__ import annotations

import click

from swarm.cli.framework.command import docker_command
from swarm.cli.framework.flags import docker_bool_option, quiet_option
from swarm.cli.framework.session import Session
from swarm.cli.service import change_flags
from swarm.cli.service.wait import explain_interrupt, new_display
from swarm.client.operations.waiting.job_runs import wait_for_run


@docker_command("run", usage="[OPTIONS] SERVICE", help="Run a scheduled job now, and wait for it")
@docker_bool_option("--detach", "-d", help="Exit immediately instead of waiting for the result")
@quiet_option("Suppress progress output")
@docker_bool_option("--replace", help="Stop a run that is still working")
@change_flags.wait_timeout_flag
@click.argument("service")
@click.pass_obj
def run(
    session: Session,
    service: str,
    *,
    detach: bool,
    quiet: bool,
    replace: bool,
    wait_timeout: int | None,
) -> None:
    started = session.client.services.run(service, replace=replace).service
    click.echo(service)
    change_flags.warn_of_unused_timeout(wait_timeout, detach=detach)
    if detach:
        return
    display, timeout_s = new_display(quiet=quiet), change_flags.wait_limit_s(wait_timeout)
    with explain_interrupt(f"service ps {service}"):
        result = wait_for_run(
            session.client, started, timeout_s=timeout_s, on_progress=display.update
        )
    display.finish(result)
