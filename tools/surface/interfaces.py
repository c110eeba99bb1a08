"""Describe the interfaces outside Python: commands, settings, status keys, routes and metrics."""

import asyncio
import json
import re
import tempfile

import click

import folkmoot
from folkmoot.admin import AdminApp
from folkmoot.cli.app import program
from folkmoot.cli.common.exits import ExitCode
from folkmoot.settings.config_sources import ENV_OTHERS, ENV_PREFIX, SETTINGS
from tools.surface.python_api import default


def describe_all():
    return {
        **dict(_commands("command folkmoot", program)),
        **{f"exit {code.value}": [code.name] for code in ExitCode},
        **{f"setting {path}": [one.env + default(one.default)] for path, one in SETTINGS.items()},
        **{f"variable {ENV_PREFIX}{name}": [] for name in ENV_OTHERS},
        **asyncio.run(_server()),
    }


def _commands(name, command):
    facts = []
    arguments = [one for one in command.params if isinstance(one, click.Argument)]
    for one in command.params:
        suffix = "!" if one.required else ""
        if one in arguments:
            flags = [f"{arguments.index(one)}:{'*' if one.nargs < 0 else ''}"]
        else:
            flags = [*one.opts, *one.secondary_opts]
            if not one.is_flag:
                flags = [f"{flag}<>" for flag in flags]
                suffix = suffix or default(one.default)
        facts += [flag + suffix for flag in flags]
        facts += [f"{flags[0]}[{choice}]" for choice in getattr(one.type, "choices", ())]
    yield name, facts
    if isinstance(command, click.Group):
        context = click.Context(command)
        for child in command.list_commands(context):
            yield from _commands(f"{name} {child}", command.get_command(context, child))


async def _get(app, path):
    sent = []

    async def send(message):
        sent.append(message.get("body", b""))

    await app({"type": "http", "method": "GET", "path": path, "query_string": b""}, None, send)
    return b"".join(sent).decode()


async def _server():
    with tempfile.TemporaryDirectory() as directory:
        async with folkmoot.Node(folkmoot.NodeConfig(data_dir=directory)) as node:
            app = AdminApp(node)
            status = json.loads(await _get(app, "/status.json"))
            text = await _get(app, "/metrics")
    found = {f"status {key}": [] for key in _keys(status)}
    found |= {f"route {path}": [] for path in app._paths}
    for name, kind in re.findall(r"# TYPE (folkmoot_\w+) (\w+)", text):
        labels = " ".join(re.findall(rf"^{name}{{(.*)}}", text, re.MULTILINE))
        found[f"metric {name}"] = [kind, *sorted(set(re.findall(r'(\w+)="', labels)))]
    return found


def _keys(value, prefix=""):
    if isinstance(value, dict):
        for key, child in value.items():
            yield f"{prefix}{key}"
            yield from _keys(child, f"{prefix}{key}.")
    elif isinstance(value, list):
        for child in value:
            yield from _keys(child, prefix)
