"""Strict mypy and pyright accept a user's correct programs, and find the mistakes in others."""

import json
import re
import shutil
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from typing import get_overloads, get_type_hints

import pytest

import folkmoot
import folkmoot.sync
from folkmoot.core.public_names import defining_module
from tests.unit.sync import typed_proxy
from tools.surface import record
from website.reference import HOMES, MODULES

FACTORIES = {
    "election": "Election",
    "group": "Group",
    "list": "List",
    "map": "Map",
    "multi_map": "MultiMap",
    "queue": "Queue",
    "sorted_map": "SortedMap",
    "topic": "Topic",
    "tree": "Tree",
    "value": "Value",
}
VALUE_TYPES = [
    "Email",
    "Email | Sms",
    "Job",
    "int | None",
    "Optional[int]",
    "Literal['on', 'off']",
    "UserId",
    "Sequence[int]",
    "dict[str, list[Email | Sms]]",
]
CHANGES = {
    "barrier('a', parties=2).watch()": "BarrierChange",
    "counter('a').watch()": "CounterChange",
    "double_barrier('a', parties=2).watch()": "DoubleBarrierChange",
    "election('a', Sms).watch()": "ElectionChange[Sms]",
    "election('a', Sms).watch_candidates()": "CandidateChange[Sms]",
    "latch('a', count=2).watch()": "LatchChange",
    "list('a', Sms).watch()": "ListChange[Sms]",
    "lock('a').watch()": "LockChange",
    "map('a', Sms).watch()": "MapChange[Sms]",
    "semaphore('a').watch()": "HeldChange",
}
CORRECT = [
    *((f"c.{name}('a')", f"api.{kind}[Any]") for name, kind in FACTORIES.items()),
    *((f"c.{name}('a', Sms)", f"api.{kind}[Sms]") for name, kind in FACTORIES.items()),
    *((f"c.{name}('a', Email | Sms)", f"api.{kind}[Job]") for name, kind in FACTORIES.items()),
    *((f"c.map('a', {one}, codec='json')", f"api.Map[{one}]") for one in VALUE_TYPES),
    *((f"c.{call}", f"api.Watch[folkmoot.{union}]") for call, union in CHANGES.items()),
    ("await c.map('a', Email | Sms).get('key')", "Email | Sms | None"),
    ("await c.map('a', Sms).on_change(report)", "api.Callback"),
    ("c.lock('a').hold()", "api.Guarded[api.Grant]"),
    ("c.locks('a', 'b')", "api.Locks"),
    ("c.group('a', Sms).join(Sms(1))", "api.Membership[Sms]"),
    ("c.registry('a').register('web', 'host:80')", "api.Registration"),
    ("c.topic('a', Sms).subscribe()", "api.Messages[Sms]"),
    ("c.topic('a', Sms).cursor('mail')", "api.Consumer[Sms]"),
    ("c.states()", "api.StateChanges"),
    ("await c.value('a', Sms).cached().wait_until(lambda now: now and now.number)", "Sms | None"),
    ("c.cached(c.map('a', Sms)).snapshot()", "tuple[folkmoot.ViewSnapshot[Sms]]"),
    (
        "await c.cached(c.map('a').cached(prefix='b'), c.set('s')).wait_until(all)",
        "tuple[folkmoot.ViewSnapshot[Any], frozenset[str]]",
    ),
    (
        "c.cached(c.value('v', Sms), c.group('g', Email), c.election('e', Sms)).snapshot()",
        "tuple[Sms | None, folkmoot.ViewSnapshot[Email], folkmoot.Leader[Sms] | None]",
    ),
]
"""Expressions and their types. `api` is `folkmoot` or `folkmoot.sync`, and `c` is its cluster."""

UNKNOWN_NAME = {"mypy": "attr-defined", "pyright": "reportAttributeAccessIssue"}
WRONG_ARGUMENT = {"mypy": "arg-type", "pyright": "reportArgumentType"}
NO_OVERLOAD = {"mypy": "call-overload", "pyright": "reportCallIssue"}
MISTAKES = [
    *((f"{module}.LockTimeoutError", UNKNOWN_NAME) for module in MODULES),
    ("api.connect('memory://')", UNKNOWN_NAME),
    ("await c.queue('a', Email).put(Sms(1))", WRONG_ARGUMENT),
    ("await c.queue('a', Email | Sms).put(5)", WRONG_ARGUMENT),
    ("await c.value('a', Literal['on', 'off']).set('of')", WRONG_ARGUMENT),
    ("await c.value('a', UserId).set(5)", WRONG_ARGUMENT),
    ("await c.map('a', Email).on_change(report)", WRONG_ARGUMENT),
    ("c.cached(c.lock('a'))", {"mypy": "call-overload", "pyright": "reportArgumentType"}),
    ("c.map('a', 'json')", NO_OVERLOAD),
    ("c.map('a', Sms(1))", NO_OVERLOAD),
]
"""Expressions, and the error that each checker must report."""

PREAMBLE = """\
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal, NewType, Optional, assert_type
import {modules}
import {api} as api
@dataclass
class Email:
    to: str
@dataclass
class Sms:
    number: int
Job = Email | Sms
UserId = NewType("UserId", int)
def report(change: folkmoot.MapChange[Sms]) -> None: ...
async def main(c: api.Cluster) -> None:
"""


def program(api):
    """Return the table as a program for one API, and the expected error of each mistaken line."""

    def line(expression):
        return f"    print({expression.replace('await ', '') if 'sync' in api else expression})"

    correct = [line(f"assert_type({expression}, {kind})") for expression, kind in CORRECT]
    mistakes = {line(expression): error for expression, error in MISTAKES}
    preamble = PREAMBLE.format(modules=", ".join(MODULES), api=api)
    return preamble + "\n".join([*correct, *mistakes]), mistakes


def public_names():
    """Map each name that this or an earlier release exports to the path of its definition."""
    names = {f"{module}:{name}" for module in MODULES for name in import_module(module).__all__}
    definitions = {}
    for path in sorted(names | record.recorded().keys()):
        module, _, name = path.partition(":")
        if module in MODULES and "." not in name:
            value = getattr(import_module(module), name)
            is_definition = isinstance(value, type) and value.__module__.startswith("folkmoot")
            home = HOMES[name] if module == "folkmoot" else module
            definitions[f"{module}.{name}"] = (
                f"{defining_module(value)}.{value.__name__}" if is_definition else f"{home}.{name}"
            )
    return definitions


def run_checker(directory, *command):
    command = [sys.executable, "-m", *command]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True)
    assert done.returncode in (0, 1), done.stdout + done.stderr
    assert done.stdout, done.stderr
    return done.stdout


def mypy(directory):
    """Yield the file, line, error code and text of each message. A note has no code."""
    output = run_checker(directory, "mypy", "--strict", "--config-file=", "--output=json", ".")
    for one in map(json.loads, output.splitlines()):
        code = one["code"] if one["severity"] == "error" else None
        yield one["file"], one["line"], code, one["message"]


def pyright(directory):
    """Yield the same as `mypy()`."""
    if not shutil.which("node"):  # pyright's launcher would download it
        pytest.skip("needs Node.js")
    (directory / "pyrightconfig.json").write_text('{"typeCheckingMode": "strict"}')
    # With --outputjson, the launcher does not look for a newer version online.
    output = run_checker(directory, "pyright", "--outputjson", "--pythonpath", sys.executable)
    for one in json.loads(output)["generalDiagnostics"]:
        code = None if one["severity"] == "information" else one.get("rule", "error")
        yield one["file"], one["range"]["start"]["line"] + 1, code, one["message"]


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("checker", [mypy, pyright])
def test_inferred_types_and_errors(checker, tmp_path):
    definitions = public_names()
    paths = sorted({*definitions, *definitions.values()})
    imports = sorted({f"import {path.rpartition('.')[0]}\n" for path in paths})
    sources = {
        "names.py": "".join([*imports, *(f"reveal_type({path})\n" for path in paths)]),
        "custom.py": Path(typed_proxy.__file__).read_text("utf-8"),
    }
    expected = {}
    for file, api in {"awaiting.py": "folkmoot", "blocking.py": "folkmoot.sync"}.items():
        sources[file], mistakes = program(api)
        expected |= {(file, line): error[checker.__name__] for line, error in mistakes.items()}
    for file, source in sources.items():
        (tmp_path / file).write_text(source, "utf-8")

    errors, unexpected, revealed = set(), [], {}
    for path, number, code, message in checker(tmp_path):
        file = Path(path).name
        line = sources[file].splitlines()[number - 1]
        if code and (file, line) in expected:
            errors.add(((file, line), code))
        elif code:
            unexpected.append(f"{file}: {line.strip()}: {message}")
        elif match := re.fullmatch(r"reveal_type\((.*)\)", line):
            revealed[match[1]] = message.partition(" is ")[2].strip('"')

    assert not unexpected, "\n".join(unexpected)
    assert expected.items() - errors == set()
    assert [name for name in definitions if revealed[name] in ("Any", "Unknown")] == []
    assert [name for name, home in definitions.items() if revealed[name] != revealed[home]] == []


def test_annotations_of_the_overloads_resolve_at_run_time():
    for name in FACTORIES:
        overloads = get_overloads(getattr(folkmoot.sync.Cluster, name))
        assert ["type" in get_type_hints(one) for one in overloads] == [True] * 3


@pytest.mark.parametrize("name", ["admin", "integrations", "kit", "sync", "testing"])
def test_a_module_that_was_not_imported_names_its_import(name, monkeypatch):
    monkeypatch.delattr(folkmoot, name, raising=False)
    with pytest.raises(AttributeError, match=f"add `import folkmoot.{name}`"):
        getattr(folkmoot, name)
