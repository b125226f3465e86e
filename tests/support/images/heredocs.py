"""Heredocs in a Dockerfile's RUN instruction, and the output that they have with BuildKit."""

import subprocess

from swarm.images.dockerfile import decode, parse
from swarm.images.downgrade import downgrade

HEREDOCS = [
    ("<<EOF\necho a\n\n# comment\necho b \\\n  c\nEOF", "a\nb c\n"),
    (
        "<<EOF\nprintf '%s|' \"it's\" '\\c\\0101' '1' `echo 2` $((1<<2)) ü\nEOF",
        "it's|\\c\\0101|1|2|4|ü|",
    ),
    ("<<EOF\r\necho windows\r\nEOF\r", "windows\n"),
    ("<<EOF\nfalse\necho goes on\nEOF", "goes on\n"),
    ("<<EOF\ncat\necho stdin is not the script\nEOF", "stdin is not the script\n"),
    ("<<EOF\ncat <<IN\n  EOF\nIN\nEOF", "  EOF\n"),
    ("<<-'EOF'\n\techo 'a\n\tb'\n\tEOF", "a\nb\n"),
    ("<<EOT sh\necho from stdin\nEOT", "from stdin\n"),
    ('X=1; cat <<a.txt; \\\n cat <<"B"\n$X\na.txt\n$X\nB', "1\n$X\n"),
    ("<<EOF\n#!/usr/bin/env cat\n\nEOF", "#!/usr/bin/env cat\n\n"),
    ('echo "not a <<marker here"', "not a <<marker here\n"),
]


def run_heredoc(shell: list[str], written: str) -> str:
    """Rewrite `RUN written` without heredocs, run it, and return its output."""
    text = decode(f"FROM a\nRUN {written}\n".encode(), "Dockerfile")
    _, run = parse(downgrade(text, {}).text)
    assert not run.heredocs
    done = subprocess.run(
        [*shell, "-c", run.rest], input="", capture_output=True, text=True, check=True
    )
    return done.stdout
