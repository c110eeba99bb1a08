"""A YAML reader that accepts only values on which YAML 1.1 and 1.2 agree.

PyYAML parses the text into nodes and constructs nothing, so no tag can run code.
"""

from __future__ import annotations

import base64
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any
from weakref import WeakSet

import yaml  # noqa: TID251 - user data, not configuration

from folkmoot.cli.contents.transfer.readers.limit import SMALL_BYTES, ValueLimit
from folkmoot.cli.contents.transfer.readers.source import (
    PASTED,
    SIZE_MAX,
    LineError,
    Member,
    advice_at,
)

ALIASED_NODES_MAX = 1_000_000
"""Limits what aliases may add to a document, since a few lines can expand exponentially."""
_TAG, _PLAIN = "tag:yaml.org,2002:", "?"
_MAPPING_TAGS = None, "!", _TAG + "map"
_NOT_A_MAPPING = "the YAML document is not a mapping: write `key: value` lines"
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
_MISTAKES = {**PASTED, "\t": "use spaces instead of tabs"}
_resolve_old: Any = yaml.resolver.Resolver().resolve


class _Loader(yaml.BaseLoader):
    """Marks unquoted scalars instead of choosing their type, and reports its progress."""

    def __init__(self, text: str, on_line: Callable[[int], None]) -> None:
        super().__init__(text)
        self._on_line = on_line

    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        self._on_line(self.line)
        if kind is yaml.ScalarNode:
            return _PLAIN if implicit[0] else _TAG + "str"
        return _TAG + ("seq" if kind is yaml.SequenceNode else "map")


def _top_level_pairs(loader: Any) -> Iterator[tuple[yaml.Node, yaml.Node]]:
    """Yield one key and value at a time, since nodes take far more memory than their text."""
    roots: list[tuple[Any, bool]] = []
    while loader.check_node():
        loader.get_event()  # the start of the document
        root = loader.peek_event()
        is_mapping = isinstance(root, yaml.MappingStartEvent) and root.tag in _MAPPING_TAGS
        if getattr(root, "value", None) != "":
            if roots:
                raise _error(root, "a second YAML document starts here: import one at a time")
            roots.append((root, is_mapping))
        if is_mapping:
            loader.get_event()
            while not loader.check_event(yaml.MappingEndEvent):
                yield loader.compose_node(None, None), loader.compose_node(None, None)
        while not isinstance(loader.get_event(), yaml.DocumentEndEvent):
            if isinstance(root, yaml.CollectionStartEvent) and not is_mapping:
                raise _error(root, _NOT_A_MAPPING)
    # Checked last, because a syntax error after a top-level scalar is more useful to report.
    for root, is_mapping in roots:
        if not is_mapping:
            raise _error(root, _NOT_A_MAPPING)


def _check_sizes(text: str, limit: ValueLimit) -> None:
    """Raise LineError for a value that is far too large.

    This uses libyaml, which is 20 times as fast as `_Loader`, but explains errors less well.
    Without libyaml, such a value is refused only after it has been parsed.
    """
    depth, value_depth, size_bytes, first = 0, 1, 0, None
    with suppress(yaml.YAMLError):
        for event in yaml.parse(text, yaml.CBaseLoader):
            if isinstance(event, yaml.CollectionEndEvent):
                depth -= 1
                continue
            if depth == 1:
                is_split = limit.splits_lists and isinstance(event, yaml.SequenceStartEvent)
                value_depth = 2 if is_split else 1
            if depth <= value_depth:
                size_bytes, first = 0, event
            depth += isinstance(event, yaml.CollectionStartEvent)
            size_bytes += _least_bytes(getattr(event, "value", ""))
            if limit.is_exceeded(size_bytes):
                raise _error(first, limit.problem)
            if depth > sys.getrecursionlimit():
                return


def _least_bytes(text: str) -> int:
    """Return at most the stored size of a scalar. A number takes up to three digits a byte."""
    if text in _CONSTANTS:
        return 1
    return 1 + (len(text) // 3 if text[0] in "+-.0123456789" else len(text))


def yaml_members(
    text: str, limit: ValueLimit, on_line: Callable[[int], None] = lambda _: None
) -> Iterator[Member]:
    """Yield the top-level keys of one YAML document. Keys and dates stay as they are written."""
    if len(text) > SMALL_BYTES and yaml.__with_libyaml__:
        _check_sizes(text, limit)
    try:
        yield from _Converter().members(_top_level_pairs(_Loader(text, on_line)))
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 0
        start = f" on line {error.context_mark.line + 1}" if error.context_mark else ""
        context = f" ({error.context}{start})" if error.context else ""
        advice = advice_at(text, line, _MISTAKES)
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


class _Converter:
    """Turns the nodes of one document into plain data."""

    def __init__(self) -> None:
        self._seen: WeakSet[yaml.Node] = WeakSet()
        self._aliased_nodes = self._aliased_characters = 0

    def members(self, pairs: Iterable[tuple[yaml.Node, yaml.Node]]) -> Iterator[Member]:
        """Yield the members of the document, and then those that only `<<` supplies."""
        merged: dict[str, Member] = {}
        own = set()
        for member in self._own_members(pairs, merged):
            own.add(member[1])
            yield member
        yield from (member for key, member in merged.items() if key not in own)

    def _own_members(
        self, pairs: Iterable[tuple[yaml.Node, yaml.Node]], merged: dict[str, Member]
    ) -> Iterator[Member]:
        """Yield the members of a mapping, and add those that `<<` supplies to `merged`."""
        lines: dict[str, int] = {}
        for key, item in pairs:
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
                yield lines[name], name, value
                continue
            for base in reversed(value if isinstance(value, list) else [value]):
                if not isinstance(base, dict):
                    raise _error(key, "`<<` takes a mapping or a list of mappings")
                merged |= {field: (lines[name], field, one) for field, one in base.items()}

    def _value(self, node: yaml.Node) -> Any:
        self._count(node)
        tag = node.tag.removeprefix(_TAG)
        if isinstance(node, yaml.MappingNode) and tag == "map":
            merged: dict[str, Member] = {}
            own = [*self._own_members(node.value, merged)]
            return {key: value for _, key, value in (*merged.values(), *own)}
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
        if self._aliased_nodes > ALIASED_NODES_MAX or self._aliased_characters > SIZE_MAX:
            raise _error(node, "aliases repeat this value too often: split the file")


def _scalar(node: yaml.ScalarNode, tag: str) -> object:
    """Convert a scalar node. Raises KeyError if its tag is unknown or does not fit the text."""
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


def _error(node: Any, problem: str) -> LineError:
    """Return an error at the line of a node or an event."""
    return LineError(node.start_mark.line + 1, problem)
