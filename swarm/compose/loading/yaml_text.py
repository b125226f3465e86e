"""Reads YAML as Docker does, and keeps the line of each value.

Docker's go-yaml is a port of libyaml, so libyaml parses the text. This module resolves its events
like go-yaml.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from hashlib import sha256
from typing import Any

import yaml

from swarm.compose.errors import ComposeError, Place
from swarm.compose.loading.budget import Budget, check_depth
from swarm.compose.tree import OVERRIDE, RESET, Listing, Mapping, Node, Plain, Scalar
from swarm.model.text_files import check_text

BYTES_MAX = 1 << 20
# Each document is merged with all earlier ones.
_DOCUMENTS_MAX = 100
_INTEGER = re.compile(r"[-+]?(0o_*[0-7][0-7_]*|0x_*[0-9a-fA-F][0-9a-fA-F_]*|[0-9][0-9_]*)")
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
# A longer number is a key or an id, and stays text. Converting it would take quadratic time.
_NUMBER_LENGTH_MAX = 100
_CONSTANTS: dict[str, Plain] = {
    **dict.fromkeys(("", "~", "null", "Null", "NULL")),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
}
_CORE = "tag:yaml.org,2002:"
_STRING_TAGS = (f"{_CORE}str", f"{_CORE}binary", "!")
# We take these texts, but libyaml refuses them. It gets a word in place of each matched group.
_UNKNOWN_TO_LIBYAML = re.compile(
    # go-yaml takes more characters in an anchor's name, as in &php8.2.
    r"[&*](?<![^\s\[{,][&*])([\w-]*+[./@+$][\w./@+$-]*)"
    # It also takes a colon at the start of a word in brackets, as in [-b, :8000].
    r"|[\[,]\s*+([:?])(?![\s,\[\]{}])|\n *+(:)(?=[0-9])"
    # It needs no space after a key without a value, as in {A:, B: 1}.
    r"|(?<=\w)(:)(?=[,}])"
    # JSON writes an emoji as two escapes.
    r"|(?<!\\)(\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2})"
    # A comment may be in another encoding, or may have been converted twice.
    r"|([\x7f-\x84\x86-\x9f\udc80-\udcff]+)"
)
# Text from a web page may have these in its indentation, or after a key or a dash.
_NO_BREAK_SPACE = re.compile(r"^ *+(?:- ++)*+(?:[\w.-]++:|-)?\xa0", re.MULTILINE)
# A word that begins further right follows other words, so its line needs no second search.
_INDENTATION_MAX = 200
_NO_BREAK_REASON = "this line has a no-break space. Replace it with an ordinary one."


def parse(text: str, file: str) -> list[Mapping]:
    """Return the documents of a file, except the empty ones.

    `text` comes from `decode_commented`. Raise ComposeError or NotTextError if it is invalid.
    """
    if len(text) > BYTES_MAX:
        remedy = "Split it, and join the parts with include."
        raise ComposeError(Place(file), f"the file is larger than {BYTES_MAX >> 20} MiB. {remedy}")
    masked = _MaskedText(text)
    try:
        return _Reader(masked, file).read_documents()
    except yaml.MarkedYAMLError as error:
        line, reason = _explain_error(error, masked.text)
    except yaml.reader.ReaderError as error:
        where: Any = error
        line = masked.text.encode().count(b"\n", 0, where.position) + 1
        reason = f"the character #x{where.character:04x} is not allowed"
    except UnicodeDecodeError:
        line, reason = 0, "a tag has an invalid escape"
    raise ComposeError(Place(file, line), f"this is not valid YAML: {reason}")


def _explain_error(error: Any, text: str) -> tuple[int, str]:
    """Return the line and the reason of a syntax error."""
    mark = error.problem_mark
    char = text[mark.index : mark.index + 1]
    if char == "\t":
        return mark.line + 1, "a tab indents this line. Use spaces."
    if char in ("`", "@"):
        return mark.line + 1, f"a value can't begin with {char}. Remove it, or quote the value."
    if space := _NO_BREAK_SPACE.search(text, 0, mark.index + 1):
        return text.count("\n", 0, space.end()) + 1, _NO_BREAK_REASON
    if str(error.context).startswith("while scanning") and error.context_mark is not None:
        mark = error.context_mark
    return mark.line + 1, " ".join(filter(None, (error.problem, error.context)))


class _MaskedText:
    """A file's text, in which plain words stand for the parts that libyaml would refuse."""

    def __init__(self, text: str) -> None:
        # No text can contain its own hash, so these words mean nothing else.
        self._prefix = "z" + sha256(text.encode(errors="replace")).hexdigest()[:16]
        self._word_by_part: dict[str, str] = {}
        self.text = _UNKNOWN_TO_LIBYAML.sub(self._mask_match, text)
        self._part_by_word = {word: part for part, word in self._word_by_part.items()}

    def _mask_match(self, match: re.Match[str]) -> str:
        part, words = match[match.lastindex or 0], self._word_by_part
        return match[0].removesuffix(part) + words.setdefault(part, f"{self._prefix}{len(words)}z")

    def restore_scalar(self, event: Any, place: Place) -> str:
        """Return a scalar's own text. Raise NotTextError if it isn't UTF-8."""
        if self._prefix not in event.value:
            return event.value

        def restore_part(word: re.Match[str]) -> str:
            part = self._part_by_word[word[0]]
            return json.loads(f'"{part}"') if event.style == '"' and part[0] == "\\" else part

        value = re.sub(f"{self._prefix}[0-9]+z", restore_part, event.value)
        return check_text(value, place.file, place.line)


class _Reader:
    def __init__(self, masked: _MaskedText, file: str) -> None:
        self._masked = masked
        self._file = file
        self._events: Iterator[Any] = yaml.parse(masked.text, yaml.CBaseLoader)
        self._budget = Budget()
        # An anchor has no node until its value has ended.
        self._node_by_anchor: dict[str, Node | None] = {}

    def read_documents(self) -> list[Mapping]:
        documents: list[Mapping] = []
        for event in self._events:
            if not isinstance(event, yaml.DocumentStartEvent):
                continue
            root = self._read_node(next(self._events), 0)
            if isinstance(root, Mapping):
                documents.append(root)
            elif not isinstance(root, Scalar) or root.value is not None:
                raise ComposeError(root.place, "the top level must be a mapping")
            if len(documents) > _DOCUMENTS_MAX:
                reason = f"the file has more than {_DOCUMENTS_MAX} documents. Join them."
                raise ComposeError(root.place, reason)
        return documents

    def _read_node(self, event: Any, depth: int) -> Node:
        place = Place(self._file, event.start_mark.line + 1)
        if isinstance(event, yaml.AliasEvent):
            return self._follow_alias(str(event.anchor), place, depth)
        check_depth(place, depth)
        self._budget.spend(place, 1)
        tag = event.tag or ""
        own = tag if tag in (RESET, OVERRIDE) else ""
        if not (own or tag in ("", "!") or tag.startswith(_CORE)):
            # The tag may be a password.
            raise ComposeError(place, "unknown tag. Use !reset or !override, or quote the value.")
        if event.anchor:
            self._node_by_anchor[event.anchor] = None
        if isinstance(event, yaml.ScalarEvent):
            text = self._read_text(event, place)
            value = text if event.style or tag in _STRING_TAGS else _resolve_plain(text)
            node = Scalar(value, place, own, text if type(value) in (int, float) else "")
        elif isinstance(event, yaml.SequenceStartEvent):
            items = (self._read_node(one, depth + 1) for one in self._read_until_end())
            node = Listing(tuple(item for item in items if item.tag != RESET), place, own)
        else:
            node = self._read_mapping(place, own, depth + 1)
        if own == RESET:
            node = Scalar(None, place, RESET)
        if event.anchor:
            self._node_by_anchor[event.anchor] = node
        return node

    def _read_text(self, event: Any, place: Place) -> str:
        """Return a scalar's text. Refuse it if a no-break space has made it of a key or a dash."""
        column = event.start_mark.column
        if not event.style and "\xa0" in event.value and column < _INDENTATION_MAX:
            text, start = self._masked.text, event.start_mark.index - column
            if space := _NO_BREAK_SPACE.search(text, start, event.end_mark.index):
                line = place.line + text.count("\n", start, space.end())
                raise ComposeError(Place(self._file, line), _NO_BREAK_REASON)
        return self._masked.restore_scalar(event, place)

    def _read_until_end(self) -> Iterator[Any]:
        """Yield the first event of each item or key. The caller reads the rest of it."""
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield event

    def _follow_alias(self, anchor: str, place: Place, depth: int) -> Node:
        if anchor not in self._node_by_anchor:
            # The alias may be a password.
            reason = "found an undefined alias. Define its anchor above, or quote the value."
            raise ComposeError(place, f"this is not valid YAML: {reason}")
        if (node := self._node_by_anchor[anchor]) is None:
            raise ComposeError(place, "an alias refers to itself")
        self._budget.spend_tree(place, node, depth)
        return node

    def _read_mapping(self, place: Place, tag: str, depth: int) -> Mapping:
        entries: dict[str, Node] = {}
        keys: dict[str, Place] = {}
        merged: list[Node] = []
        for event in self._read_until_end():
            key, at = self._read_key(event, depth)
            value = self._read_node(next(self._events), depth)
            if key == "<<" and not getattr(event, "style", ""):
                merged += value.items if isinstance(value, Listing) else [value]
            elif key in entries:
                raise ComposeError(
                    at, f"the key {key} appears twice, first in line {keys[key].line}"
                )
            else:
                entries[key], keys[key] = value, at
        for below in merged:
            if not isinstance(below, Mapping):
                raise ComposeError(below.place, "<< needs a mapping, or a list of mappings")
            for key, value in below.entries.items():
                if key not in entries:
                    entries[key], keys[key] = value, below.keys[key]
        return Mapping(entries, place, tag, keys)

    def _read_key(self, event: Any, depth: int) -> tuple[str, Place]:
        """Return a key as the file spells it, with its place."""
        place = Place(self._file, event.start_mark.line + 1)
        is_word = isinstance(event, yaml.ScalarEvent)
        if not is_word or event.anchor:
            node = self._read_node(event, depth)
            if not isinstance(node, Scalar):
                raise ComposeError(place, "a key must be a simple word")
            if not is_word:
                return node.spelling or node.text, place
        key = self._read_text(event, place)
        # A word without quotes can end with a colon only if the mask has hidden it from libyaml.
        is_masked = not event.style and key.endswith(":") and not event.value.endswith(":")
        return key[:-1] if is_masked else key, place


def _resolve_plain(text: str) -> Plain:
    if text in _CONSTANTS:
        return _CONSTANTS[text]
    if len(text) > _NUMBER_LENGTH_MAX:
        return text
    if _INTEGER.fullmatch(text):
        return _parse_integer(text)
    # A commit's id such as 12e4567 is too large for a float, so go-yaml leaves it as text.
    if _FLOAT.fullmatch(text) and abs(float(text)) != float("inf"):
        return float(text)
    return text


def _parse_integer(text: str) -> Plain:
    sign = -1 if text.startswith("-") else 1
    digits = text.lstrip("+-").replace("_", "")
    if digits.startswith(("0o", "0x")):
        return sign * int(digits, 0)
    if len(digits) > 1 and digits.startswith("0"):
        # File modes such as 0644 rely on the YAML 1.1 rule that a leading zero means octal.
        return sign * int(digits, 8) if set(digits) <= set("01234567") else text
    return sign * int(digits)
