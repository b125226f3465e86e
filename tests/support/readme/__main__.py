"""The command behind `make test-readme`. It asks, runs the story's steps, and writes the report."""

import sys
import time
import traceback
from pathlib import Path

import click

from tests.support.paths import ROOT
from tests.support.readme.story import Story

QUESTION = """This test takes ten minutes or more. Give it only machines that you can throw away.
- It logs in to {machines[0]}, {machines[1]} and {machines[2]}.
- It installs packages, reboots one machine, cuts one off the network for a while, and uninstalls.
- It accepts Let's Encrypt's terms, and orders a certificate for {domain}. You get five a week.
- It writes to a new folder in {bucket}, and deletes nothing there.
Continue?"""
_ERROR_LINES = 30
_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


@click.command()
@click.argument("machines", nargs=3)
@click.option("--domain", required=True, help="A name with an A record for each machine")
@click.option("--bucket", required=True, help="A location such as s3:https://HOST/BUCKET")
@click.option("--keys", required=True, type=_FILE, help="The README's keys.env")
@click.option("--advertise-addr", default="", help="The interface that the machines share")
def main(**given) -> None:
    """Follow the README on three MACHINES, such as ssh://root@n1."""
    click.confirm(QUESTION.format_map(given), abort=True)
    folder = ROOT / ".state" / time.strftime("readme-%Y%m%d-%H%M%S")
    folder.mkdir(mode=0o700, parents=True)
    story = Story(folder, **given)
    rows, error = run_steps(story)
    report = write_report(folder, story, rows, error)
    print(f"\n{report.read_text()}\nThis report is in {report}, next to log.txt.", flush=True)
    if "FAILED" in rows[0]:
        sys.exit("No machine was changed.")
    if error:
        print(f"The machines stay as they are. Try `HOME={folder} .venv/bin/swarmctl diagnose`.")
        print("Before the next run, type `swarm-uninstall --force --purge` on each machine.")
        sys.exit(1)


def run_steps(story: Story) -> tuple[list[str], str]:
    """Run the steps until one fails. Return the rows of the report's table, and the error."""
    rows, error = [], ""
    for title, step in story.list_steps():
        if error:
            rows.append(f"| {title} | not run | | |")
            continue
        print(time.strftime("%X"), title, flush=True)
        started, result, note = time.monotonic(), "passed", ""
        try:
            note = step() or ""
        except (Exception, KeyboardInterrupt) as failure:
            story.laptop.log(traceback.format_exc())
            result, error = "FAILED", "".join(traceback.format_exception_only(failure))
        rows.append(f"| {title} | {result} | {time.monotonic() - started:.0f} | {note} |")
    return rows, error


def write_report(folder: Path, story: Story, rows: list[str], error: str) -> Path:
    lines = [f"# The README on three machines, {time.strftime('%F')}", ""]
    lines += [f"- {system}" for system in story.systems]
    lines += ["", "| step | result | seconds | note |", "|---|---|---|---|", *rows]
    if error:
        lines += ["", "```text", *error.splitlines()[-_ERROR_LINES:], "```"]
    (report := folder / "report.md").write_text(story.laptop.hide_secrets("\n".join([*lines, ""])))
    return report


if __name__ == "__main__":
    main()
