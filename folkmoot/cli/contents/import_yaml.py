"""A YAML reader that accepts only values on which YAML 1.1 and 1.2 agree.

PyYAML parses the text into nodes and constructs nothing, so no tag can run code.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import yaml  # noqa: TID251 - user data, not configuration

from folkmoot.cli.contents.import_source import RECORD_CHARACTERS_MAX, LineError, Member

ALIASED_NODES_MAX = 1_000_000
"""Limits what aliases may add to a document, since a few lines can expand exponentially."""
_TAG, _PLAIN = "tag:yaml.org,2002:", "?"
_CONSTANTS = {
    **dict.fromkeys(("", "~", "null", "Null", "NULL")),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
}
_INTEGER = re.compile(r"[-+]?(0|[1-9][0-9]*)|0x[0-9a-fA-F]+")
_FLOAT = re.compile(r"([-+]?[0-9]+\.[0-9]*|\.[0-9]+)([eE][-+][0-9]+)?")
_NOT_FINITE = re.compile(r"[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)")
_OLD_BOOLEAN = re.compile(r"[yYnN]|yes|Yes|YES|no|No|NO|on|On|ON|off|Off|OFF")
_NEW_NUMBER = re.compile(r"0o[0-7]+|[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_MISTAKES = {
    "\xa0": "replace the no-break space (U+00A0) on this or the previous line with a space",
    "\t": "use spaces instead of tabs",
    "```": "remove the Markdown fence",
}
_resolve_old: Any = yaml.resolver.Resolver().resolve


class _Loader(yaml.BaseLoader):
    """Marks unquoted scalars instead of choosing their type."""

    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        if kind is yaml.ScalarNode:
            return _PLAIN if implicit[0] else _TAG + "str"
        return _TAG + ("seq" if kind is yaml.SequenceNode else "map")


def yaml_members(text: str) -> Iterator[Member]:
    """Yield the top-level keys of one YAML document. Keys and dates stay as they are written."""
    try:
        nodes = [one for one in yaml.compose_all(text, _Loader) if one.value != ""]
        if len(nodes) > 1:
            raise _error(nodes[1], "a second YAML document starts here: import one at a time")
        converter = _Converter()
        for node in nodes:
            if not isinstance(node, yaml.MappingNode) or node.tag != _TAG + "map":
                raise _error(node, "the YAML document is not a mapping: write `key: value` lines")
            for key, (key_node, value) in converter.fields(node).items():
                yield key_node.start_mark.line + 1, key, value
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 0
        start = f" on line {error.context_mark.line + 1}" if error.context_mark else ""
        context = f" ({error.context}{start})" if error.context else ""
        advice = _advice("\n".join(text.split("\n")[max(line - 2, 0) : line]))
        raise LineError(line, f"invalid YAML: {error.problem}{context}{advice}") from None
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise LineError(
            line, f"invalid YAML: remove the character {chr(error.character)!r}"
        ) from None
    except ValueError as error:  # an escape beyond Unicode, or thousands of digits
        raise LineError(0, f"invalid YAML: {error}") from None
    except RecursionError:
        raise LineError(0, "the YAML is nested too deeply, or an alias contains itself") from None


def _advice(lines: str) -> str:
    """Return a remedy for the lines that end at a syntax error, if they have a common mistake."""
    return next((f": {advice}" for mark, advice in _MISTAKES.items() if mark in lines), "")


class _Converter:
    """Turns the nodes of one document into plain data."""

    def __init__(self) -> None:
        self._seen: set[yaml.Node] = set()
        self._aliased_nodes = self._aliased_characters = 0

    def fields(self, node: yaml.MappingNode) -> dict[str, tuple[yaml.Node, Any]]:
        """Return each key's node and value, including those that `<<` merges."""
        merged: dict[str, tuple[yaml.Node, Any]] = {}
        own: dict[str, tuple[yaml.Node, Any]] = {}
        lines: dict[str, int] = {}
        for key, item in node.value:
            if not isinstance(key, yaml.ScalarNode) or key.tag not in (_PLAIN, _TAG + "str"):
                raise _error(key, "a key must be a string: put it in quotes")
            if key.tag == _PLAIN and key.value != key.value.strip():  # it looks like indentation
                raise _error(
                    key,
                    f"the key {key.value!r:.60} has a special space at one end: use plain "
                    "spaces, or quote it",
                )
            if (name := key.value) in lines:
                raise _error(key, f"the key {name!r:.60} is also on line {lines[name]}: remove one")
            lines[name] = key.start_mark.line + 1
            self._count(key)
            value = self._value(item)
            if (key.tag, name) != (_PLAIN, "<<"):
                own[name] = key, value
                continue
            for base in reversed(value if isinstance(value, list) else [value]):
                if not isinstance(base, dict):
                    raise _error(key, "`<<` takes a mapping or a list of mappings")
                merged |= {field: (key, one) for field, one in base.items()}
        return merged | own

    def _value(self, node: yaml.Node) -> Any:
        self._count(node)
        tag = node.tag.removeprefix(_TAG)
        if isinstance(node, yaml.MappingNode) and tag == "map":
            return {key: value for key, (_, value) in self.fields(node).items()}
        if isinstance(node, yaml.SequenceNode) and tag == "seq":
            return [self._value(item) for item in node.value]
        if isinstance(node, yaml.ScalarNode):
            with suppress(KeyError):
                return _scalar(node, tag)
        shown = node.tag.replace(_TAG, "!!")
        raise _error(node, f"the tag {shown!r:.60} is not supported here: remove it or quote it")

    def _count(self, node: yaml.Node) -> None:
        if node in self._seen:
            self._aliased_nodes += 1
            self._aliased_characters += len(node.value)
        self._seen.add(node)
        if (
            self._aliased_nodes > ALIASED_NODES_MAX
            or self._aliased_characters > RECORD_CHARACTERS_MAX
        ):
            raise _error(node, "aliases repeat this value too often: split the file")


def _scalar(node: yaml.ScalarNode, tag: str) -> object:
    """Raises KeyError for a tag that is unknown or does not fit the text."""
    if tag == "str":
        return node.value
    if tag == "binary":
        try:
            return base64.b64decode("".join(node.value.split()), validate=True)
        except ValueError:
            raise _error(node, "the !!binary value is not valid Base64") from None
    value = _plain(node)
    if tag == "float" and type(value) is int:
        return float(str(value))
    if tag not in (_PLAIN, "null" if value is None else type(value).__name__):
        raise KeyError(tag)
    return value


def _plain(node: yaml.ScalarNode) -> object:
    text: str = node.value
    if text in _CONSTANTS:
        return _CONSTANTS[text]
    if _INTEGER.fullmatch(text):
        return int(text, 0)
    if _NOT_FINITE.fullmatch(text):
        return float(text.replace(".", ""))
    if _FLOAT.fullmatch(text):
        if abs(float(text)) == float("inf"):
            raise _error(node, f"the number {text:.40} is too large for a float")
        return float(text)
    if _OLD_BOOLEAN.fullmatch(text):
        other = "true or false"
    elif _NEW_NUMBER.fullmatch(text) or _is_old_number(text):
        other = "a plain decimal number"
    else:
        return text
    problem = f"YAML 1.1 and 1.2 read {text:.40} differently"
    raise _error(node, f'{problem}: write "{text:.40}" for a string, or {other}')


def _is_old_number(text: str) -> bool:
    return _resolve_old(yaml.ScalarNode, text, (True, False)) in (_TAG + "int", _TAG + "float")


def _error(node: yaml.Node, problem: str) -> LineError:
    return LineError(node.start_mark.line + 1, problem)
