"""Choose the reader for a plain import file, and refuse a file whose format is in doubt.

Without --format, text that is valid JSON or TOML is never read as anything else: scripts rely on
those values. If it appears to be in another format that would give other values, it is refused,
or imported with a notice if it is a .env file that holds only strings.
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
)
from folkmoot.cli.contents.import_toml import statements, toml_members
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
_ASSIGNMENT = re.compile(r"\s*(?P<key>[\w.-]+)(?P<sign>\s*=\s*)(?P<value>[^#]*)(#.*)?")
_SLOW_CHARACTERS = 4 << 20
_AS_TOML = "or --format toml if the file is TOML"


def read_members(
    source: Source, name: str, format_: str | None, notify: Notify
) -> Iterable[Member]:
    """Yield the keys and values of the file `name`. Raises UsageError."""
    for member in _READERS[format_](source, notify) if format_ else _detect(source, name, notify):
        source.report_line(member[0])
        yield member


def _detect(source: Source, name: str, notify: Notify) -> Iterable[Member]:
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
    text = _whole_text(source, notify)
    if named == "yaml" and head.startswith("{"):
        members = None
        with suppress(UsageError):
            members = list(json_members(Source(io.BytesIO(text.encode()), lambda _: None)))
        return _yaml(text, source) if members is None else unless_etcd(iter(members))
    try:
        members = list(toml_members(text))
    except UsageError as error:
        if named in ("yaml", "env"):
            return _yaml(text, source) if named == "yaml" else _env(text, notify)
        raise _not_toml(text, named, error) from None
    _check_is_toml(text, named, members, notify)
    if named == "env" and (key := next(_differences_from_env(text, members), None)) is not None:
        notify(
            f"read as TOML, in which {key!r:.60} has another value than in a .env file: pass "
            f"--format env, {_AS_TOML}"
        )
    return members


def _differences_from_env(text: str, members: list[Member]) -> Iterator[str]:
    """Yield the keys of a TOML document that the .env reader would change or refuse."""
    if find_spec("dotenv") is None:
        return (key for _, key, value in members if "${" in str(value))
    values: dict[str, str] = {}
    with suppress(UsageError):  # keeps the values before the line that is refused
        values.update(member[1:] for member in _env(text, lambda _: None))
    return (key for _, key, value in members if values.get(key) != value)


def _format_of_name(name: str) -> str | None:
    path = PurePath(name.lower().removesuffix(".gz"))
    is_env = path.name == ".env" or ".env." in path.name
    return _SUFFIXES.get(path.suffix, "env" if is_env else None)


def _not_toml(text: str, named: str | None, error: UsageError) -> UsageError:
    if named not in (None, "toml"):
        return _unsupported(named)
    first = next((line for _, line in statements(text)), "")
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
    lines = {number: _ASSIGNMENT.fullmatch(line) for number, line in statements(text)}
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
    value = assignment["value"].rstrip()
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


def _yaml(text: str, source: Source) -> Iterator[Member]:
    _require("yaml", "pyyaml", "YAML")
    from folkmoot.cli.contents.import_yaml import yaml_members

    return yaml_members(text, source.report_line)


def _env(text: str, notify: Notify) -> Iterator[Member]:
    _require("dotenv", "python-dotenv", "a .env file")
    from folkmoot.cli.contents.import_env import env_members

    return env_members(text, notify)


def _whole_text(source: Source, notify: Notify) -> str:
    text = source.rest()
    if len(text) > _SLOW_CHARACTERS:
        notify(f"parsing {len(text) >> 20} MiB in memory; JSON is streamed, and is faster")
    return text


_READERS: dict[str, Callable[[Source, Notify], Iterable[Member]]] = {
    "json": lambda source, _: json_members(source),
    "toml": lambda source, notify: toml_members(_whole_text(source, notify)),
    "yaml": lambda source, notify: _yaml(_whole_text(source, notify), source),
    "env": lambda source, notify: _env(_whole_text(source, notify), notify),
    "etcd": etcd_members,
    "consul": consul_members,
}
