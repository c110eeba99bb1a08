"""`config show` and `config validate`: the effective settings, and the source of each."""

from __future__ import annotations

from typing import Any

import click

from folkmoot.cli.common.options import CliGroup, Options
from folkmoot.settings.config_sources import (
    DEFAULT,
    HIDDEN,
    SETTINGS,
    Given,
    Loaded,
    from_assignments,
)


@click.group(cls=CliGroup)
def config() -> None:
    """Show or validate the configuration.

    An unknown FOLKMOOT_* variable only logs a warning, unless it resembles a URL or security
    setting, such as FOLKMOOT_URI or FOLKMOOT_TLS_DIR. Variables that Kubernetes creates for a
    Service named folkmoot, such as FOLKMOOT_SERVICE_HOST and FOLKMOOT_PORT_7400_TCP, are ignored.
    """


@config.command()
@click.option("--origin", is_flag=True, help="Show the source of each value.")
@click.option(
    "--set", "assignments", multiple=True, metavar="NAME=VALUE", help="Override a setting."
)
@click.pass_obj
def show(options: Options, origin: bool, assignments: tuple[str, ...]) -> None:
    """Print the effective settings as a valid TOML file.

    Flags override environment variables (such as FOLKMOOT_RAFT_HEARTBEAT_S), which override the
    --config file.
    """
    loaded = options.load(from_assignments(assignments, "--set"))
    if options.json:
        options.out.show(
            {
                path: {
                    "value": HIDDEN if _is_hidden(path, item) else _plain(item),
                    "origin": item.origin,
                }
                for path, item in loaded.given.items()
            }
        )
    else:
        options.out.line(as_toml(loaded, origin=origin))


@config.command()
@click.argument("file", type=click.Path(dir_okay=False))
@click.pass_obj
def validate(options: Options, file: str) -> None:
    """Validate a configuration file.

    Applies the current environment, and prints the node and cluster that the file describes.
    `folkmoot server --check` also checks the files and addresses that it names.
    """
    options.config = file
    loaded = options.load()
    node = loaded.node
    members = len(node.members) or 1
    text = f"{file}: node {node.node_id} of {members} in cluster {node.cluster!r}: good"
    options.out.show(
        {"file": file, "valid": True, "node_id": node.node_id, "members": members}, text
    )


def as_toml(loaded: Loaded, *, origin: bool) -> str:
    """The settings as TOML; with `origin`, each followed by a comment that says where it came
    from."""
    lines: list[str] = []
    tables: list[str] = []
    table = ""
    for path in sorted(SETTINGS, key=lambda path: path.rpartition(".")[0]):
        item = loaded.given[path]
        prefix, _, name = path.rpartition(".")
        if prefix != table:
            table = prefix
            lines += ["", f"[{table}]"]
        remark = f"  # {item.origin}" if origin else ""
        if path == "members":
            tables += _members(item, remark)
        elif _is_hidden(path, item):
            lines.append(f"# {name} is set {HIDDEN}{remark}")
        elif item.value is None:
            lines.append(f"# {name} is not set{remark}")
        else:
            lines.append(f"{name} = {_literal(item.value)}{remark}")
    return "\n".join(lines + tables)


def _is_hidden(path: str, item: Given) -> bool:
    return SETTINGS[path].is_secret and bool(item.value)


def _members(item: Given, remark: str) -> list[str]:
    if item.origin == DEFAULT:
        return ["", f"# no members: a cluster of this one node{remark}"]
    lines = []
    for member in _plain(item):
        lines += ["", f"[[members]]{remark}"]
        lines += [f"{name} = {_literal(value)}" for name, value in member.items()]
    return lines


def _plain(item: Given) -> Any:
    import attrs

    if isinstance(item.value, tuple):
        return [attrs.asdict(member) for member in item.value]
    return item.value


def _literal(value: object) -> str:
    import json

    # A JSON string is a TOML basic string, except that TOML also wants DEL escaped.
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
