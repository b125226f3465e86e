"""Quote the words that messages tell a user to paste into a shell or a Compose file.

Names of services, stacks, volumes and users need no quotes, because the managers check them. Paths,
labels, addresses, hostnames and anything that was only typed do.
"""

import json
import re
import shlex
from collections.abc import Iterable

# YAML reads these texts as themselves, also inside brackets.
_PLAIN_YAML = re.compile(r"(?!(?i:true|false|null|yes|no|on|off)\Z)[A-Za-z][\w./@:+-]*(?<!:)")


def quote_word(text: str) -> str:
    """Return the word that a POSIX shell reads as exactly this text."""
    return shlex.quote(text)


def join_words(words: Iterable[str]) -> str:
    return " ".join(map(quote_word, words))


def quote_path(path: str) -> str:
    """Like `quote_word`, but let the shell expand the "~/" at the start of a path."""
    home, slash, rest = path.partition("/")
    return f"~{slash}{rest and quote_word(rest)}" if home == "~" else quote_word(path)


def quote_operand(text: str) -> str:
    """Quote a command's last argument, and keep it from being read as a flag."""
    return f"-- {quote_word(text)}" if text.startswith("-") else quote_word(text)


def escape_dollars(text: str) -> str:
    """Return the text for a Compose file, in which a single $ begins a variable."""
    return text.replace("$", "$$")


def quote_yaml(text: str) -> str:
    """Return the value that a Compose file reads as exactly this text."""
    if _PLAIN_YAML.fullmatch(text):
        return text
    return json.dumps(escape_dollars(text), ensure_ascii=False)
