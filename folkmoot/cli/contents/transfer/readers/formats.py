"""Chooses the reader for a plain import file: by --format, or else by the file's name."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from pathlib import PurePath

from folkmoot.cli.contents.transfer.readers.dumps import consul_members, etcd_members, unless_etcd
from folkmoot.cli.contents.transfer.readers.env import env_members
from folkmoot.cli.contents.transfer.readers.source import (
    LineError,
    Member,
    Notify,
    Source,
    json_members,
)
from folkmoot.cli.contents.transfer.readers.toml import toml_members
from folkmoot.cli.contents.transfer.readers.yaml import yaml_members
from folkmoot.core.errors import UsageError

_SUFFIXES = {".json": "json", ".toml": "toml", ".yaml": "yaml", ".yml": "yaml", ".env": "env"}
_READERS: dict[str, Callable[[Source, Notify], Iterable[Member]]] = {
    "json": lambda source, _: json_members(source),
    "toml": lambda source, _: toml_members(source.rest(), source.limit),
    "yaml": lambda source, _: yaml_members(source.rest(), source.limit, source.report_line),
    "env": lambda source, notify: env_members(source.rest(), source.limit, notify),
    "etcd": etcd_members,
    "consul": consul_members,
}


def read_members(
    source: Source, name: str, format_: str | None, notify: Notify
) -> Iterator[Member]:
    """Yield the keys and values of the file `name`. Raises UsageError."""
    chosen = format_ or _format_of(name, source)
    if chosen == "json" and source.peek() == "[":
        raise LineError(
            source.line,
            "the file is a JSON array, not an object with keys: for the keys of Consul, pass "
            "--format consul",
        )
    members = iter(_READERS[chosen](source, notify))
    for member in unless_etcd(members) if chosen == "json" and not format_ else members:
        source.report_line(member[0])
        yield member


def _format_of(name: str, source: Source) -> str:
    path = PurePath(name.lower().removesuffix(".gz"))
    if path.suffix in _SUFFIXES:
        return _SUFFIXES[path.suffix]
    if path.name == ".env" or ".env." in path.name:
        return "env"
    if source.peek() == "{":
        return "json"
    what = "standard input" if name == "-" else f"the name {name!r}"
    choices = ", ".join(f"--format {one}" for one in _READERS)
    raise UsageError(f"{what} does not show a format: pass one of {choices}, or convert the file")
