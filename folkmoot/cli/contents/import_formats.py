"""Choose the reader for a plain import file, and refuse a file whose format is in doubt.

Without --format, text that is valid JSON or TOML is never read as anything else: scripts rely on
those values. If it appears to be in another format that would give other values, it is refused.
"""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from importlib.util import find_spec
from pathlib import PurePath

from folkmoot.cli.contents.import_dumps import consul_members, etcd_members, unless_etcd
from folkmoot.cli.contents.import_source import (
    LineError,
    Member,
    Notify,
    Source,
    json_members,
    toml_members,
)
from folkmoot.core.errors import UsageError

_SUFFIXES = {
    ".json": "json",
    ".jsonl": "json",
    ".toml": "toml",
    ".yaml": "yaml",
    ".yml": "yaml",
    ".env": "env",
    ".properties": "properties",
    ".ini": "INI",
    ".csv": "CSV",
    ".tsv": "TSV",
    ".xml": "XML",
}
_JSON_ARRAY = re.compile(r"\[\s*[{\]]")
_ASSIGNMENT = re.compile(r"\s*(?P<key>[\w.-]+)(?P<sign>\s*=\s*)(?P<value>.*?)\s*(#.*)?")
_AS_TOML = "or --format toml if the file is TOML"


def read_members(
    source: Source, name: str, format_: str | None, notify: Notify
) -> Iterable[Member]:
    """Return the keys and values of the file `name`. Raises UsageError, also while iterating."""
    if format_ is not None:
        return _READERS[format_](source, notify)
    named, head = _format_of_name(name), source.peek(256)
    if named != "yaml":
        if head.startswith("{") or (named == "json" and not head.startswith("[")):
            return unless_etcd(json_members(source))
        if named == "json" or _JSON_ARRAY.match(head):
            raise LineError(
                source.line,
                "the file is a JSON array, not an object with keys: for the output of "
                "`consul kv export`, pass --format consul",
            )
    text = source.rest()
    if named == "yaml" and head.startswith("{"):
        members = None
        with suppress(UsageError):
            members = list(json_members(Source(io.BytesIO(text.encode()), lambda _: None)))
        return _yaml(text) if members is None else unless_etcd(iter(members))
    try:
        members = list(toml_members(text))
    except UsageError as error:
        if named in ("yaml", "env"):
            return _yaml(text) if named == "yaml" else _env(text)
        raise _not_toml(text, named, error) from None
    _check_is_toml(text, named, members, notify)
    return members


def _format_of_name(name: str) -> str | None:
    path = PurePath(name.lower().removesuffix(".gz"))
    is_env = path.name == ".env" or ".env." in path.name
    return _SUFFIXES.get(path.suffix, "env" if is_env else None)


def _statements(text: str) -> list[tuple[int, str]]:
    """Return the numbered lines that are neither blank nor comments."""
    lines = enumerate(text.split("\n"), 1)
    return [(number, line.rstrip()) for number, line in lines if line.strip()[:1] not in "#"]


def _not_toml(text: str, named: str | None, error: UsageError) -> UsageError:
    if named not in (None, "toml"):
        return _unsupported(named)
    first = next((line for _, line in _statements(text)), "")
    if re.match(r"---|%YAML|[^=\[]+:(\s|$)", first):
        return UsageError("the input looks like YAML: pass --format yaml")
    if named is None and re.match(r"(export\s+)?[\w.-]+=", first):
        return UsageError(f"{error}; for a .env file, pass --format env")
    return error if named else UsageError(f"{error}; if the file is not TOML, pass --format")


def _unsupported(named: str | None) -> UsageError:
    advice = "convert it to JSON, TOML or YAML"
    if named == "properties":
        advice += ", pass --format env if it has only KEY=VALUE lines without escapes or quotes"
    return UsageError(f"the {named} format is not supported: {advice}, {_AS_TOML}")


def _check_is_toml(text: str, named: str | None, members: list[Member], notify: Notify) -> None:
    """Raise UsageError if valid TOML appears to be in a format that gives it other values."""
    typed = [(line, key) for line, key, value in members if not isinstance(value, str)]
    if named in ("toml", "yaml") or not typed:
        return
    lines = {number: _ASSIGNMENT.fullmatch(line) for number, line in _statements(text)}
    found = {number: match for number, match in lines.items() if match}
    altered = [(number, match["key"]) for number, match in found.items() if _is_altered(match)]
    is_flat = len(found) == len(lines)
    if named == "env" and is_flat:
        raise _ambiguous(*(altered or typed)[0])
    if (named == "properties" and is_flat) or (named == "INI" and altered):
        raise _unsupported(named)
    if named is None and is_flat and all(match["sign"] == "=" for match in found.values()):
        for line, key in altered:
            if key.isupper() or "." in key:
                raise _ambiguous(line, key)
        notify("read as TOML; pass --format env to keep every value a string, or --format toml")


def _is_altered(assignment: re.Match[str]) -> bool:
    """Return whether TOML loses the spelling of a line, as with `a.b=1` or `version=1.10`."""
    value = assignment["value"]
    if "." in assignment["key"]:
        return True
    for convert in (int, float):
        with suppress(ValueError):
            return str(convert(value)) != value
    return value.startswith(("0x", "0o", "0b"))


def _ambiguous(line: int, key: str) -> UsageError:
    return LineError(
        line,
        f"{key!r:.60} has different values in a .env file and in TOML: pass --format env to keep "
        f"keys and values as written, {_AS_TOML}",
    )


def _require(module: str, package: str, what: str) -> None:
    if find_spec(module) is None:
        raise UsageError(
            f"reading {what} needs {package}: run `pip install {package}`, or install Folkmoot "
            "with the `formats` extra"
        )


def _yaml(text: str) -> Iterator[Member]:
    _require("yaml", "pyyaml", "YAML")
    from folkmoot.cli.contents.import_yaml import yaml_members

    return yaml_members(text)


def _env(text: str) -> Iterator[Member]:
    _require("dotenv", "python-dotenv", "a .env file")
    from dotenv.parser import parse_stream

    for key, value, (written, line), is_invalid in parse_stream(io.StringIO(text, newline=None)):
        statement = written.lstrip()
        number = line + written[: len(written) - len(statement)].count("\n")
        if is_invalid or (key is not None and value is None):
            # The line is not quoted, because it may hold a secret.
            raise LineError(number, "expected KEY=VALUE, with any quotes closed")
        if key is None or value is None:
            continue
        if "${" in value and not statement.partition("=")[2].lstrip().startswith("'"):
            raise LineError(
                number,
                f"{key!r:.60} refers to a variable, and import expands none: write the value "
                "out, or put it in single quotes to keep the text",
            )
        yield number, key, value


_READERS: dict[str, Callable[[Source, Notify], Iterable[Member]]] = {
    "json": lambda source, _: json_members(source),
    "toml": lambda source, _: toml_members(source.rest()),
    "yaml": lambda source, _: _yaml(source.rest()),
    "env": lambda source, _: _env(source.rest()),
    "etcd": etcd_members,
    "consul": consul_members,
}
