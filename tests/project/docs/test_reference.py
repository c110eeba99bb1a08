"""The generated API reference covers every public name."""

import inspect
import re
from importlib import import_module
from pathlib import Path

import pytest

import folkmoot
from folkmoot.cli.app import COMMANDS
from folkmoot.primitives import BUILTIN_MACHINES, proxy_name
from tests import ROOT
from tools.surface import record
from website import commands, reference, tables

PAGES = reference.pages()


def names_on(page):
    return re.findall(r"^(?:::: |## `)([\w.]+)", PAGES[page], re.MULTILINE)


@pytest.mark.parametrize("suffix", ["", ".sync", ".kit", ".testing", ".admin"])
def test_every_exported_name_is_documented(suffix):
    module = import_module(f"folkmoot{suffix}")
    documented = {name for page in PAGES for name in names_on(page)}
    expected = {
        f"folkmoot.{name}"
        if getattr(folkmoot, name, None) is getattr(module, name)
        else f"{module.__name__}.{name}"
        for name in module.__all__
    }
    assert expected - documented == set()


def test_each_primitive_has_a_page_with_both_apis():
    for machine in BUILTIN_MACHINES:
        name, found = proxy_name(machine.type_name), names_on(f"reference/{machine.type_name}.md")
        assert found[0] == f"folkmoot.{name}"
        assert f"folkmoot.sync.{name}" in found


def test_every_integration_is_documented():
    modules = (Path(folkmoot.__file__).parent / "integrations").glob("[a-z]*")
    expected = {f"folkmoot.integrations.{path.stem}" for path in modules}
    assert set(names_on("reference/integrations.md")) == expected


def test_every_command_is_documented():
    page = commands.commands_page()
    assert re.findall(r"^### folkmoot (\S+)\n\n```text\nUsage: ", page, re.M) == list(COMMANDS)
    assert "Usage: folkmoot snapshot save " in page


def test_every_metric_and_alert_is_documented():
    metrics = (ROOT / "tests/data/golden/metrics.txt").read_text()
    listed = re.findall(r"^\| `(\w+?)(?:_total)?` \| (\w+) \| \S", tables.metrics_page(), re.M)
    assert listed == re.findall(r"(\w+) (\w+)", metrics)
    alerts = re.findall(r"- alert: (\w+)", tables.ALERTS.read_text())
    assert re.findall(r"^\| `(\w+)`", tables.alerts_page(), re.M) == alerts


def test_protected_members_that_the_manual_teaches_are_public():
    manual = (ROOT / "docs/custom-primitives.md").read_text()
    taught = set(re.findall(r"[.` ](_[a-z]\w+)", manual))
    assert taught == {name for names in reference.PROTECTED.values() for name in names}
    recorded = record.recorded()
    for kind, names in reference.PROTECTED.items():
        assert {f"folkmoot.kit:{kind.__name__}.{name}" for name in names} <= recorded.keys()
        assert "|".join(names) in PAGES["reference/machines.md"]


def documented_functions():
    for module, name, value in reference.entries():
        if inspect.isfunction(value):
            yield f"{module}.{name}", value
        elif isinstance(value, type):
            members = dir(value) if reference.shows_inherited(value) else vars(value)
            for member in set(members) - reference.hidden_members(value):
                function = getattr(value, member, None)
                is_public = not member.startswith(("_", "folkmoot_"))
                is_protected = member in reference.PROTECTED.get(value, ())
                if inspect.isfunction(function) and (is_public or is_protected):
                    yield f"{module}.{name}.{member}", function


def test_docstrings_list_exactly_the_parameters():
    """A docstring may omit its `Args:` section, if that would only repeat the names."""
    wrong = set()
    for name, function in documented_functions():
        section = (inspect.getdoc(function) or "").partition("Args:\n")[2].partition("\n\n")[0]
        listed = set(re.findall(r"^    \**(\w+): ", section, re.MULTILINE))
        if section and listed != inspect.signature(function).parameters.keys() - {"self"}:
            wrong.add(name)
    assert sorted(wrong) == [], "fix their Args, or mark them with @internal"


async def test_internal_members_exist_but_are_not_listed():
    async with folkmoot.open("memory://") as cluster:
        lock, queue = cluster.lock("lock"), cluster.queue("queue")
        await queue.put(1)
        async with lock as grant, queue.take() as task, lock.watch() as watch:
            for value, public, hidden in [
                (cluster, "lock", "again"),
                (cluster.counter("counter"), "add", "configuration"),
                (grant, "check", "body_ended"),
                (task, "fail", "load"),
                (task, "token", "guard"),
                (watch, "revision", "cut"),
                (folkmoot.NodeConfig(), "members", "as_node"),
            ]:
                assert {public, hidden} & set(dir(value)) == {public}
                assert {public, hidden} & reference.hidden_members(type(value)) == {hidden}
                assert hasattr(value, hidden)
