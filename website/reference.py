"""Generate the API reference pages from the `__all__` of the public modules.

Each name is placed on a page according to the module that defines it. The pages contain only
mkdocstrings directives, so this module does not need MkDocs.
"""

from __future__ import annotations

import ast
import enum
import inspect
import json
import pkgutil
from importlib import import_module
from pathlib import Path
from types import UnionType
from typing import Any, NamedTuple, Union, get_origin, is_typeddict

import attrs

import folkmoot
import folkmoot.integrations
from folkmoot import kit
from folkmoot.core.diagnostics.internal_members import internal_members
from folkmoot.core.public_names import defining_module
from folkmoot.primitives import BUILTIN_MACHINES, proxy_name

MODULES = ("folkmoot", "folkmoot.sync", "folkmoot.kit", "folkmoot.testing", "folkmoot.admin")
PRIMITIVES = {
    machine.type_name: machine.__module__.removesuffix("_machine")
    for machine in sorted(BUILTIN_MACHINES, key=lambda machine: machine.type_name)
}
"""The proxy module of each type."""
HOMES = {
    alias.name: f"folkmoot.{statement.module}"
    for statement in ast.parse(Path(folkmoot.__file__ + "i").read_text("utf-8")).body
    if isinstance(statement, ast.ImportFrom)
    for alias in statement.names
}
"""The module that defines each name of `folkmoot`."""
TITLES = {
    "cluster": "Cluster and transactions",
    "shared": "Grants, watches and options",
    **{name: proxy_name(name) for name in PRIMITIVES},
    "errors": "Errors",
    "settings": "Settings",
    "server": "Embedded server and admin app",
    "machines": "Custom state machines",
    "testing": "Testing",
    "history": "History checking",
    "integrations": "Integrations",
}
PAGE_OF_MODULE = {
    "primitives.locking.locks": "lock",
    "primitives.maps.map_types": "map",
    "primitives.maps.map_watch": "map",
    **{module.removeprefix("folkmoot."): name for name, module in PRIMITIVES.items()},
    "primitives": "shared",
    "core.config": "settings",
    "core.state": "machines",
    "client.resource": "machines",
    "server": "server",
    "testing": "testing",
    "history": "history",
}
"""The first matching module or package wins. Anything else goes on the cluster page."""
UNEXPORTED = {
    "core.client.resource": "Call Fence",
    "core.types": "Duration",
    "api.explanation": "Happening LostSession Report",
    "history.reading": "read History",
    "history.checking": "check Report Finding Tally",
    "history.picture": "picture",
    "primitives.base.grant_proxy": "HeldDescription Party",
    "primitives.base.waiting": "Waits",
    "primitives.locking.locks": "Grants",
    "primitives.maps.map_types": "MapDescription MapPage MapSnapshot",
}
"""Names that users need but that are in no `__all__`, besides the primitives' record types."""
SHARED_WITH_KIT = {"ReadOptions", "WriteOptions"}
MACHINE_INTERNALS = {
    "Machine": "commands settings has_record",
    "MachineHarness": " ".join({"choices", *dir(folkmoot.Context)} - {"epoch", "version"}),
}
"""Omitted like members marked `@internal`, but left in `dir()`: custom machines can use them."""
PROTECTED = {
    kit.Proxy: ("_read", "_watch", "_write"),
    kit.Held: ("_hold", "_obtain", "_words"),
    kit.Waiting: ("_wait",),
    kit.WaitingMachine: ("_waits",),
}
"""Members for subclasses, which are public in spite of their underscore."""
CONSTRUCTED = {
    "AdminApp",
    "Blocking",
    "HttpServer",
    "Machine",
    "MachineHarness",
    "Node",
    "Simulation",
    "Values",
}
"""Classes whose constructor is shown. Users get most other objects from a factory method."""

INDEX = """\
# API reference

`folkmoot` is the async API. `folkmoot.sync` has the same primitives with blocking methods, and
shares its errors, events and result types. Names shown without a module are types that the API
returns or accepts; you rarely need to import them.

Durations are seconds or a `timedelta`. `**options` stands for
[`ReadOptions`][folkmoot.kit.ReadOptions] or [`WriteOptions`][folkmoot.kit.WriteOptions].

## Common errors

Each method lists its own errors. Any call to the cluster can also raise these:

| Error | Cause | Applied? |
|---|---|---|
| `UsageError`, `TooLarge` | An argument is invalid or too large. | No |
| `ClosedError` | The cluster object is closed. | No |
| `ResourceDeleted`, `ResourceTypeError` | The resource was deleted, or has another type. | No |
| `PermissionDenied` | The client lacks permission. | No |
| `Fenced` | The grant passed as `fence=` has ended. | No |
| `Overloaded`, `StorageFull` | The client or a server is out of capacity. | No |
| `OperationTimeout`, `SessionExpired` | The timeout or the session expired. | No |
| `OutcomeUnknown` | The timeout or the session expired after a write was sent. | Maybe |

A cancelled write may also have been applied. No write is applied twice.

## Pages

"""
COMMON_ERRORS = "Any call can also raise the [common errors](index.md#common-errors)."


class Entry(NamedTuple):
    """One documented name."""

    module: str
    name: str
    value: Any


def entries() -> list[Entry]:
    """Return every documented name. A re-exported object appears under its first module."""
    names = [(module, name) for module in MODULES for name in import_module(module).__all__]
    for module, listed in UNEXPORTED.items():
        names += [(f"folkmoot.{module}", name) for name in listed.split()]
    for module in PRIMITIVES.values():
        names += [
            (module, name)
            for name, value in vars(import_module(module)).items()
            if _is_record(value) and defining_module(value) == module and not name.startswith("_")
        ]
    found: dict[tuple[str, int], Entry] = {}
    for module, name in names:
        value = getattr(import_module(module), name)
        found.setdefault((name, id(value)), Entry(module, name, value))
    return list(found.values())


def hidden_members(kind: type) -> set[str]:
    """Return the members of a class that the reference omits, other than private ones."""
    hidden = internal_members(kind)
    for base in kind.__mro__:
        hidden.update(MACHINE_INTERNALS.get(base.__name__, "").split())
    if folkmoot.Machine in kind.__mro__[1:]:
        hidden.update(dir(kind.__mro__[1]))  # overridden hooks are documented on the base class
    return {"of", *(name for name in hidden if not name.startswith("_"))}


def shows_inherited(kind: type) -> bool:
    """Return whether a class lists the members of its bases as well as its own."""
    return not issubclass(kind, Exception | folkmoot.Machine) and kind.__name__ != "Call"


def pages() -> dict[str, str]:
    """Return the Markdown of each page by path, in navigation order."""
    blocks = {page: [f"# {title}"] for page, title in TITLES.items()}
    for page in ("cluster", *PRIMITIVES):
        blocks[page].append(COMMON_ERRORS)
    found = entries()
    page_of_name = {one.name: _page(one) for one in reversed(found) if not _is_sync(one)}
    page_of_name["Blocking"] = "machines"
    for entry in sorted(found, key=_order):
        page = page_of_name.get(entry.name, "cluster") if _is_sync(entry) else _page(entry)
        blocks[page].append(_block(entry))
    blocks["testing"].append(_directive("folkmoot.testing.plugin", filters=["^folkmoot_"]))
    blocks["testing"].append(_directive("folkmoot.testing.django.Runner", members=False))
    blocks["integrations"] += [
        _directive(f"folkmoot.integrations.{module.name}", merge_init_into_class=True)
        for module in pkgutil.iter_modules(folkmoot.integrations.__path__)
        if not module.name.startswith("_")
    ]
    links = "".join(f"- [{title}]({page}.md)\n" for page, title in TITLES.items())
    return {
        "reference/index.md": INDEX + links,
        **{f"reference/{page}.md": "\n\n".join(parts) + "\n" for page, parts in blocks.items()},
    }


def _is_sync(entry: Entry) -> bool:
    return entry.module == "folkmoot.sync"


def _is_record(value: object) -> bool:
    return isinstance(value, type) and (attrs.has(value) or is_typeddict(value))


def _is_error(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, Exception)


def _order(entry: Entry) -> tuple[bool, ...]:
    """Sort the async API first, and a page's main class before its events and results."""
    is_main = entry.name in ("Cluster", "FolkmootError", "Machine", *TITLES.values())
    return _is_sync(entry), entry.name != "open", not is_main, _is_record(entry.value)


def _page(entry: Entry) -> str:
    if _is_error(entry.value):
        return "errors"
    if entry.module == "folkmoot.kit" and entry.name not in SHARED_WITH_KIT:
        return "machines"
    is_defined = hasattr(entry.value, "__module__")
    home = (defining_module(entry.value) if is_defined else entry.module) + "."
    if get_origin(entry.value) in (Union, UnionType) and entry.module == "folkmoot":
        home = HOMES[entry.name] + "."  # a union does not know its module
    matches = (
        page for name, page in PAGE_OF_MODULE.items() if home.startswith(f"folkmoot.{name}.")
    )
    return next(matches, "cluster")


def _block(entry: Entry) -> str:
    module, name, value = entry
    path = f"{module}.{name}"
    options: dict[str, object] = {
        "show_root_full_path": module in MODULES or inspect.isfunction(value),
        "toc_label": f"sync.{name}" if _is_sync(entry) else name,
    }
    if isinstance(value, type):
        if value.__name__ != name:
            return f"## `{path}` {{#{path}}}\n\nAn alias of `{value.__name__}`."
        protected = "|".join(PROTECTED.get(value, ()))
        options.update(
            filters=[
                f"!^(?!({protected})$)_",
                "!^folkmoot_",
                f"!^({'|'.join(sorted(hidden_members(value)))})$",
            ],
            inherited_members=shows_inherited(value),
            merge_init_into_class=name in CONSTRUCTED,
            show_bases=issubclass(value, Exception) or folkmoot.Machine in value.__mro__[1:],
            show_if_no_docstring=_is_record(value) or issubclass(value, enum.Enum),
        )
        # Source order would mix the members of these classes with those that they inherit.
        if name in ("Cluster", *map(proxy_name, PRIMITIVES)):
            options["members_order"] = "alphabetical"
    return _directive(path, **options)


def _directive(path: str, **options: object) -> str:
    defaults = {
        "filters": ["!^_"],
        "docstring_options": {"returns_multiple_items": False, "returns_named_value": False},
    }
    return f"::: {path}\n    options: {json.dumps(defaults | options)}"
