"""Writes `folkmoot/sync/generated.py` from the asynchronous classes.

Run it with `python -m tools.generate_sync`.
Each public method gets the signature and the docstring of its counterpart, and a body that calls it
in the event loop's thread. What a method returns decides how:

    async, plain data          self._run(lambda: self._async.get(key))
    the same, and in DIRECT    self._run_method(lambda proxy: proxy.get(key))
    async, a grant             obtain(self._cluster, Grant, lambda: self._async.acquire())
    a resource's proxy         Map(self, lambda cluster: cluster.map(name))
    a watch or the like        Watch(self._cluster, lambda: self._async.watch())
    something to be entered    Guarded(self._cluster, Grant, lambda: self._async.hold(), ...)

What cannot be done by rule is in BY_HAND. Every name in a signature is imported from where the
asynchronous module has it, or from `folkmoot.sync` where it has a class of that name.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

from folkmoot.primitives import BUILTIN_MACHINES, proxy_name

ROOT = Path(__file__).parents[1]
TARGET = ROOT / "folkmoot" / "sync" / "generated.py"

CLASSES = {
    **{
        proxy_name(machine.type_name): machine.__module__.removesuffix("_machine")
        for machine in BUILTIN_MACHINES
    },
    "Cluster": "folkmoot.api.cluster",
}
HELPERS = (
    "call_here",
    "call_job",
    "call_under",
    "counterpart_of",
    "exclusive",
    "Firing",
    "Term",
    "Locks",
    "obtain_any",
    "release_through",
    "LockRequest",
)
GRANTS = {"Grant", "Term", "Task", "Firing"}
READERS = {"Watch", "Messages", "Consumer", "StateChanges"}
VIEWS = {"MapView", "SetView", "ValueView"}
KEPT = {"Membership", "Registration"}
HOMES = {
    **dict.fromkeys([*GRANTS, "Guarded", "Entered", "Locks"], "folkmoot.sync.grant"),
    **dict.fromkeys(READERS, "folkmoot.sync.reader"),
    **dict.fromkeys(KEPT, "folkmoot.sync.kept"),
    **dict.fromkeys(VIEWS, "folkmoot.sync.views"),
    **dict.fromkeys(["Callback", "Watchable"], "folkmoot.sync.callbacks"),
    **dict.fromkeys(["Worker", "call_job"], "folkmoot.sync.queue_worker"),
    "Proxy": "folkmoot.sync.proxy",
    "Lease": "folkmoot.sync.lease",
    "Campaign": "folkmoot.sync.campaign",
    "ResourceHandle": "folkmoot.sync.resource",
    "HandOver": "folkmoot.sync.hand_over",
    "Transaction": "folkmoot.sync.transaction",
}
BASES = {
    "Entered": "Entered",
    "Held": "Proxy",
    "Mapped": "Proxy",
    "QueueOperator": "Proxy",
    "Shared": "Proxy",
    "Waiting": "Proxy",
    "Proxy": "Proxy",
}
"""What stands for the base of an asynchronous class."""
LEFT_OUT = {
    "client",  # belongs to the event loop
    "start",  # ClusterBase has these
    "close",
    "state",
    "is_embedded",
    "again",
}
"""Of `Cluster`."""
BY_HAND = {
    "Map.modify": """
        compute = call_here(function)
        modify = self._async._modify  # noqa: SLF001 - what `modify` does itself
        options = attempts, fence, timeout, keep_unknown, ttl, expires_at
        return self._run(lambda: modify(key, compute, *options))
    """,
    "Election.run": """
        lead = call_under(self._cluster, function, Term)
        how: Any = {"value": value, "priority": priority}
        return self._run(lambda: self._async.run(lead, **how, lease=async_lease(lease)))
    """,
    "Election.campaign": """
        return Campaign(self, value, priority, lease, (on_elected, on_lost))
    """,
    "Lock.acquire": """
        how: Any = {"timeout": timeout, "ttl": ttl, "label": label, "keep_place": keep_place}
        ask = lambda: self._async.acquire(**how, lease=async_lease(lease))  # noqa: E731
        is_simple = lease is None and not keep_place
        request = LockRequest(self, timeout, ttl, label) if is_simple else None
        return obtain(self._cluster, Grant, ask, request)
    """,
    "Lock.hold": """
        how: Any = {"timeout": timeout, "ttl": ttl, "label": label}
        make = lambda: self._async.hold(**how, lease=async_lease(lease))  # noqa: E731
        request = LockRequest(self, timeout, ttl, label) if lease is None else None
        return Guarded(self._cluster, Grant, make, f"{self!r}.hold()", request)
    """,
    "Held.release": """
        release_through(self, grant)
    """,
    "Schedule.run": """
        job = call_under(self._cluster, function, Firing)
        how = {"catch_up": catch_up, "overlap": overlap, "ends_on_error": ends_on_error}
        self._run(lambda: self._async.run(job, **how))
    """,
    "Schedule.worker": """
        slots = self._async._slots(catch_up, overlap)  # noqa: SLF001 - as `worker` does itself
        return Worker(self, function, (1, ttl, grace), slots, Firing)
    """,
    "Queue.run": """
        job = call_job(self._cluster, function, if_undecodable=True)
        self._run(lambda: self._async.run(job, ends_on_error=ends_on_error))
    """,
    "Queue.worker": """
        return Worker(self, function, (concurrency, ttl, grace))
    """,
    "Topic.on_message": """
        messages = self.subscribe(since=since, buffer=buffer, follow=follow)
        return Callback(messages, function, timeout)
    """,
    "Cluster.locks": """
        how: Any = {"timeout": timeout, "ttl": ttl, "label": label}
        return Locks(self, lambda cluster: cluster.locks(*names, **how, lease=async_lease(lease)))
    """,
    "Cluster.wait_any": """
        return obtain_any(self, what, timeout)
    """,
    "Cluster.hand_over": """
        return HandOver(self, within, timeout)
    """,
    "Cluster.take_over": """
        return take_over(self, offer, within, timeout)
    """,
    "Cluster.transaction": """
        return Transaction(self, timeout)
    """,
    "Cluster.exclusive": """
        return exclusive(self.lock, name, key, timeout, skip=skip)
    """,
    "Cluster.session_remaining": """
        cluster = self.session().cluster
        return self.make(cluster.session_remaining)
    """,
    "Cluster.stats": """
        cluster = self.session().cluster
        return self.make(cluster.stats)
    """,
    "Cluster.resource": """
        return ResourceHandle(self, lambda cluster: cluster.resource(machine, name, config))
    """,
}
DIRECT = {
    **dict.fromkeys(["Map.set", "Map.create", "Value.set", "Set.add"], "lease is None"),
    **dict.fromkeys(["Map.delete", "Map.touch", "Map.replace"], "if_value is _UNSET"),
    "Value.delete": "if_value is _UNSET",
    **dict.fromkeys(
        [
            *(f"Map.{name}" for name in ("get", "entry", "contains", "size", "pop", "get_and_set")),
            *(f"Value.{name}" for name in ("get", "entry", "create", "get_and_set")),
            *(f"Counter.{name}" for name in ("get", "add", "get_and_add", "set")),
            *("Counter.compare_and_set", "CounterMap.add", "Queue.put", "Topic.publish"),
            *("Set.discard", "Set.contains", "Set.size"),
        ],
        "",
    ),
}
"""The methods that may take the direct path (`folkmoot/sync/direct/calls.py`), and when."""
QUEUED = {
    *("delete", "delete_many", "delete_prefix", "delete_cursor", "discard", "remove", "clear"),
    *("revoke_lease", "resign", "evict", "break_lock"),
}
"""The methods that a finalizer may call in the event loop's thread, where they cannot wait."""
AS_DICT = '''
    def as_dict(self) -> MapDict[V]:
        """Return a `MutableMapping` that reads and writes this map."""
        return MapDict(self)
'''
"""Only the blocking `Map` has this, because the methods of a mapping cannot be awaited."""
MUTEX_HINTS = {
    "acquire(blocking=)": "lock.acquire()` to wait, or `lock.acquire_nowait()`. For the interface "
    "of threading.Lock, use `cluster.mutex(name)",
}
DICT_HINTS = {
    "x[key]": "m.as_dict()[key]",
    "x[key] =": "m.as_dict()[key] = value",
    "del x[key]": "del m.as_dict()[key]",
    "in": "key in m.as_dict()",
    "for": "for key in m.as_dict():",
    "len": "len(m.as_dict())",
    "update": "m.as_dict().update(values)",
    "setdefault": "m.as_dict().setdefault(key, value)",
    "popitem": "m.as_dict().popitem()",
}
ENTERING = """
    def __enter__(self) -> Self:
        self._run(self._async.__aenter__)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._run(lambda: self._async.__aexit__(kind, error, trace), is_interruptible=False)
"""
"""For what can be entered by itself, and is not held."""
WORDS = [
    (r"\b([Aa])n(\s+)(?:(`)async |async\s+(?=context|iterator))", r"\1\2\3"),
    (r"the\s+(block|function)\s+is\s+cancelled", "the grant's `lost` event is set"),
    (r"Cancelling(\s+the\s+call)", r"Interrupting\1"),
    (r"is\s+cancelled((?:,|\s+or)\s+times)", r"is interrupted\1"),
    (r"\b(calling|affected|waiting|Each|A|a)(\s+)task\b", r"\1\2thread"),
    (r"\bTasks\b", "Threads"),
    (r"async (with|for)\b", r"\1"),
    (r"await (cluster|\w+\.)", r"\1"),
    (r"folkmoot\.open", "folkmoot.sync.open"),
]
"""What is different for threads in the docstrings: patterns, and what stands there instead."""


class Module:
    """An asynchronous module: its classes, and where each of its names comes from."""

    def __init__(self, name: str) -> None:
        self.name = name
        path = ROOT / (name.replace(".", "/") + ".py")
        self.tree = ast.parse(path.read_text(encoding="utf-8"))
        self.homes: dict[str, str] = {}
        for node in ast.walk(self.tree):
            if isinstance(node, ast.ImportFrom) and node.module and node.module != "__future__":
                self.homes.update(dict.fromkeys([one.name for one in node.names], node.module))
        for node in self.tree.body:
            for name in _defined(node):
                self.homes[name] = self.name

    def class_of(self, name: str) -> ast.ClassDef:
        found = [one for one in self.tree.body if isinstance(one, ast.ClassDef)]
        return next(one for one in found if one.name == name)


def _defined(node: ast.stmt) -> Iterator[str]:
    if isinstance(node, ast.ClassDef | ast.FunctionDef):
        yield node.name
    elif isinstance(node, ast.Assign):
        yield from (one.id for one in node.targets if isinstance(one, ast.Name))
    elif isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
        yield node.target.id


class Writer:
    """The text of the generated module."""

    def __init__(self) -> None:
        self.imports: dict[str, str] = {
            "tzinfo": "datetime",
            "Proxy": "folkmoot.sync.proxy",
            "ClusterWithMutexes": "folkmoot.sync.mutex",
            "take_over": "folkmoot.sync.hand_over",
            "async_lease": "folkmoot.sync.lease",
            "instead": "folkmoot.core.diagnostics.usage_hints",
        }
        self.variables: set[str] = set()
        self.typing = {"Any", "Generic", "TypeVar", "Unpack", "overload", "ParamSpec"}

    def module(self) -> str:
        classes = [self.write_class(name, Module(home)) for name, home in CLASSES.items()]
        lines = [
            '"""The classes of `folkmoot.sync`, GENERATED from the asynchronous ones: do not edit.',
            "",
            "`python -m tools.generate_sync` writes it.",
            '"""',
            "",
            "# ruff: noqa: A002 - argument names are checked in the asynchronous classes",
            "",
            "from __future__ import annotations",
            "",
            f"from typing import {', '.join(sorted(self.typing))}",
            "from collections.abc import Awaitable, Callable, Iterable, Mapping",
            *(
                f"from {package} import {name} as _{name}"
                for package, _, name in (home.rpartition(".") for home in CLASSES.values())
            ),
        ]
        for home in sorted(set(self.imports.values())):
            names = sorted(name for name, place in self.imports.items() if place == home)
            lines.append(f"from {home} import {', '.join(names)}")
        lines += [
            f'{name} = {"ParamSpec" if name == "P" else "TypeVar"}("{name}")'
            for name in sorted(self.variables)
        ]
        lines.append(f"__all__ = {sorted(CLASSES)}")
        return _formatted("\n".join([*lines, *classes]) + "\n")

    def write_class(self, name: str, module: Module) -> str:
        node = module.class_of(name)
        alias = f"_{module.name.rpartition('.')[2]}.{name}"
        bases = [ast.unparse(base) for base in node.bases]
        own_base = bases[0].partition("[")[0] if bases else ""
        derived = ""
        if name == "Cluster":
            base = "ClusterWithMutexes"
        elif own_base in CLASSES:
            base = ", ".join(bases)
            alias += "[V]" if "Generic[V]" in bases else ""
            derived = _DERIVED.format(alias)
            self.typing.add("cast")
        else:
            kind = BASES[own_base]
            self.imports[kind] = HOMES.get(kind, "folkmoot.sync.proxy")
            base = f"{kind}[{alias}]"
            if any("Generic" in one for one in bases):
                base = f"{kind}[{alias}[V]], Generic[V]"
                self.variables.add("V")
        family = list(_family(node, module))
        if any(ast.unparse(one) == "Watchable" for owner, _ in family for one in owner.bases):
            base = f"Watchable, {base}"
            self.need("Watchable", module)
        dunders = {
            one.name for owner, _ in family for one in owner.body if isinstance(one, _FUNCTION)
        }
        slips = _slips(name, node, is_entered="__aenter__" in dunders)
        slips |= {"Map": DICT_HINTS, "Lock": MUTEX_HINTS}.get(name, {})
        slips.pop("mutex", None)  # only the async cluster lacks it
        lines = [
            f"@instead({_literal(slips)})\nclass {name}({base}):",
            _indented(_docstring(node, 4)),
        ]
        lines += [derived] if derived else []
        if name == "Map":
            self.imports["MapDict"] = "folkmoot.sync.map_dict"
            lines.append(AS_DICT)
        left_out = LEFT_OUT if name == "Cluster" else {"configuration"}  # for who makes one
        written: set[str] = set()
        for owner, of_owner in family:
            methods = [one for one in owner.body if isinstance(one, _FUNCTION)]
            lines += [
                _indented(self.write_method(owner.name, method, of_owner))
                for method in methods
                if method.name[0] != "_" and method.name not in left_out | written
            ]
            written |= {method.name for method in methods}
            if owner is node and "__aenter__" in written and name != "Cluster":
                self.typing.add("Self")
                self.imports["TracebackType"] = "types"
                lines.append(_indented(textwrap.dedent(ENTERING)))
        return "\n\n".join(lines)

    def write_method(
        self, owner: str, node: ast.FunctionDef | ast.AsyncFunctionDef, module: Module
    ) -> str:
        decorators = [ast.unparse(one) for one in node.decorator_list]
        decorators = [one for one in decorators if one != "acquires"]  # it concerns tasks only
        returned = ast.unparse(node.returns) if node.returns else "None"
        if f"{owner}.{node.name}" == "Election.run":
            returned = "R"
        arguments, returned = (
            re.sub(r"\bProxy\b", "Proxy[Any]", re.sub(r"Awaitable\[([^][]+)\]", r"\1", text))
            for text in (ast.unparse(node.args), returned)
        )
        for name in re.findall(r"(?<![.\w])[A-Za-z_]\w*", f"{arguments} {returned}"):
            self.need(name, module)
        lines = [f"@{one}" for one in decorators]
        lines.append(f"def {node.name}({arguments}) -> {returned}:")
        if "overload" in decorators:
            return "\n".join([*lines, "    ..."])
        lines.append(_indented(_docstring(node, 8)))
        body = BY_HAND.get(f"{owner}.{node.name}")
        if body is None:
            if node.name in QUEUED:
                lines += self.queued(owner, node, returned)
            lines.append("    " + self.body(owner, node, returned))
        else:
            given = [one.arg for one in (*node.args.args[1:], *node.args.kwonlyargs)]
            ignored = [one for one in given if not re.search(rf"\b{one}\b", body)]
            assert not ignored, f"BY_HAND of {owner}.{node.name} does not pass on {ignored}"
            self.imports.update(
                {name: HOMES.get(name, "folkmoot.sync.grant") for name in HELPERS if name in body}
            )
            lines += [f"    {line.strip()}" for line in body.strip().splitlines()]
        return "\n".join(lines)

    def queued(self, owner, node, returned):
        self.imports["is_in_loop"] = "folkmoot.sync.runtime.thread"
        cluster = "self" if owner == "Cluster" else "self._cluster"
        call = f"queue_call({cluster}, lambda: self._async.{node.name}({_passed(node.args)}))"
        self.imports["queue_call"] = "folkmoot.sync.proxy"
        ending = [call, "return"] if returned == "None" else [f"return {call}"]
        return ["    if is_in_loop():", *(f"        {line}" for line in ending)]

    def body(self, owner: str, node: ast.FunctionDef | ast.AsyncFunctionDef, returned: str) -> str:
        kind = returned.partition("[")[0]
        called = f"{node.name}({_passed(node.args)})"
        if "counterpart_of(" in called:
            self.imports["counterpart_of"] = "folkmoot.sync.grant"
        if "property" in [ast.unparse(one) for one in node.decorator_list]:
            return f"return self._async.{node.name}"
        if owner == "Cluster":
            if kind in CLASSES:
                return f"return {kind}(self, lambda cluster: cluster.{called})"
            there = f"self.session().cluster.{called}"
            if kind == "Lease":
                return f"return Lease(self, lambda: {there})"
            me = "self"
            run = "self.run"
        else:
            there, me, run = f"self._async.{called}", "self._cluster", "self._run"
        if kind in READERS | KEPT | VIEWS:
            return f"return {kind}({me}, lambda: {there})"
        if kind == "Guarded":
            grant = returned.partition("[")[2][:-1].partition("[")[0]
            self.imports[grant] = HOMES[grant]
            title = f'f"{{self!r}}.{node.name}()"'
            return f"return Guarded({me}, {grant}, lambda: {there}, {title})"
        if kind in GRANTS:
            self.imports["obtain"] = "folkmoot.sync.grant"
            return f"return obtain({me}, {kind}, lambda: {there})"
        assert isinstance(node, ast.AsyncFunctionDef), f"no rule for {owner}.{node.name}"
        if (condition := DIRECT.get(f"{owner}.{node.name}")) is not None:
            condition = condition and f", is_simple={condition}"
            proxy = 'cast("_counter_map.CounterMap", proxy)' if owner == "CounterMap" else "proxy"
            return f"return self._run_method(lambda proxy: {proxy}.{called}{condition})"
        return f"{'return ' if returned != 'None' else ''}{run}(lambda: {there})"

    def need(self, name: str, module: Module) -> None:
        """Import a name of a signature, if it is one that has to be."""
        if name in CLASSES:
            return
        home = HOMES.get(name) or module.homes.get(name, "")
        if home == module.name and re.fullmatch("[A-Z]", name):
            self.variables.add(name)
        elif home == "typing":
            self.typing.add(name)
        elif home.startswith("folkmoot") or home in ("datetime", "types"):
            self.imports[name] = home


_DERIVED = """
    @property
    def _async(self) -> {0}:
        return cast("{0}", super()._async)
"""


def _family(node: ast.ClassDef, module: Module) -> Iterator[tuple[ast.ClassDef, Module]]:
    """Go through a class and its bases up to `Proxy`, each with its module."""
    yield node, module
    for base in node.bases:
        name = ast.unparse(base).partition("[")[0]
        if name in BASES and name != "Proxy":
            home = Module(module.homes[name])
            yield from _family(home.class_of(name), home)


_FUNCTION = ast.FunctionDef | ast.AsyncFunctionDef


def _slips(name: str, node: ast.ClassDef, *, is_entered: bool) -> dict[str, str]:
    """Return what to write instead of what (see `usage_hints`), without `async` and `await`."""
    decorator = next(one for one in node.decorator_list if ast.unparse(one).startswith("instead("))
    assert isinstance(decorator, ast.Call), f"{name}: instead({{...}}) is needed"
    forms: dict[str, str] = ast.literal_eval(decorator.args[0])
    slips = {
        slip: re.sub(r"\((await )([^()]*\(\))\)", r"\2", form)
        .replace("await ", "")
        .replace("async ", "")
        .replace("folkmoot.open", "folkmoot.sync.open")
        for slip, form in forms.items()
    }
    if is_entered:
        slips["async with"] = slips.pop("with")
    return slips


def _literal(slips: dict[str, str]) -> str:
    """Return the source of a table of hints. The formatter joins the pieces that fit on a line."""
    items = (
        f"{slip!r}: " + " ".join(map(repr, textwrap.wrap(form, 66, drop_whitespace=False)))
        for slip, form in slips.items()
    )
    return "{" + ", ".join(items) + "}"


def _passed(arguments: ast.arguments) -> str:
    """Return a call's arguments that pass on what a function with these has got."""
    given = [one.arg for one in [*arguments.posonlyargs, *arguments.args] if one.arg != "self"]
    given = ["counterpart_of(grant)" if one == "grant" else one for one in given]
    if arguments.vararg:
        given.append(f"*{arguments.vararg.arg}")
    given += [f"{one.arg}={one.arg}" for one in arguments.kwonlyargs]
    given = ["lease=async_lease(lease)" if one == "lease=lease" else one for one in given]
    given = ["owned=self._owning(owned)" if one == "owned=owned" else one for one in given]
    if arguments.kwarg:
        given.append(f"**{arguments.kwarg.arg}")
    return ", ".join(given)


def _docstring(node: ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef, indent: int) -> str:
    """Return the counterpart's docstring in the words of threads, filled anew where needed."""
    text = ast.get_docstring(node)
    assert text, f"{node.name} is public and has no docstring"
    for old, new in WORDS:
        text = re.sub(old, new, text)
    width = 100 - indent
    if len(text) + 6 <= width and "\n" not in text:
        return f'"""{text}"""'
    paragraphs = [_refilled(part, width) for part in f'"""{text}'.split("\n\n")]
    return "\n\n".join(paragraphs) + '\n"""'


def _refilled(paragraph: str, width: int) -> str:
    """Wrap lines that have become too long, keeping the layout of a section such as `Args:`."""
    lines = paragraph.splitlines()
    if max(map(len, lines)) <= width:
        return paragraph
    if lines[0] not in ("Args:", "Returns:", "Raises:"):
        return textwrap.fill(paragraph, width)
    indent = " " * (4 if lines[0] == "Returns:" else 8)
    return "\n".join(textwrap.fill(line, width, subsequent_indent=indent) for line in lines)


def _indented(text: str) -> str:
    return "\n".join(f"    {line}" if line else "" for line in text.splitlines())


def _formatted(source: str) -> str:
    """Format as the rest of the package is."""
    ruff = [sys.executable, "-m", "ruff"]
    for command in (["check", "--select", "I,F401", "--fix"], ["format"]):
        done = subprocess.run(
            [*ruff, *command, "-q", "--no-cache", "--stdin-filename", TARGET],
            input=source,
            capture_output=True,
            text=True,
            cwd=ROOT,
        )
        assert done.returncode == 0, done.stderr + done.stdout
        source = done.stdout
    return source


if __name__ == "__main__":
    TARGET.write_text(Writer().module(), encoding="utf-8")


if __name__ == "__main__":
    TARGET.write_text(Writer().module(), encoding="utf-8")
