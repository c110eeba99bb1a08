"""List and describe the public Python names, written as `module:Class.member`.

This inspects live objects: lazy exports, attrs constructors and decorated methods exist only at
run time.
"""

import dis
import enum
import inspect
import pkgutil
import re
import warnings
from functools import cache
from importlib import import_module

from folkmoot.primitives import BUILTIN_MACHINES

EXPORTING = "folkmoot", "folkmoot.sync", "folkmoot.kit", "folkmoot.testing", "folkmoot.admin"
CONSTRUCTED = {"AdminApp", "Machine", "MachineHarness", "Node", "Simulation"}
"""Classes that users construct, besides errors, records and integrations."""
INTERNAL = {"MapListing", "MapSource", "Range", "ToldLimits"}
"""Classes in public modules that no public function takes or returns."""
PUBLIC_HELPERS = ("folkmoot.primitives.values.json_form", "folkmoot.primitives.watching.callbacks")
"""Public modules in the otherwise internal helper packages of `primitives`."""
PROTOCOLS = {
    f"__{name}__"
    for name in ("enter", "aenter", "iter", "aiter", "next", "anext", "call", "getitem", "len")
}


def names():
    """Yield every public name. Members are listed under a class's first import path only."""
    seen = set()
    for module, exported in _modules():
        for name in exported:
            yield f"{module.__name__}:{name}"
            value = getattr(module, name)
            if _is_our_class(value) and value not in seen:
                seen.add(value)
                yield from (f"{module.__name__}:{name}.{member}" for member in _members(value))


def describe(path):
    """Return the facts about a name that programs can depend on, or None if it does not exist."""
    owner, member = re.fullmatch(r"([\w.]+:\w+)\.?(\w*)", path).groups()
    try:
        with warnings.catch_warnings(action="ignore"):  # tooz imports deprecated packages
            value = pkgutil.resolve_name(owner)
    except (ImportError, AttributeError):
        return None
    if member:
        if not hasattr(value, member) and member not in _members(value):
            return None
        value = getattr(value, member, None)
    elif _is_our_class(value):
        return _class_facts(value)
    if isinstance(value, enum.Enum):
        return [f"value:{value.value}"]
    if inspect.isfunction(value) or inspect.ismethod(value):
        return ["async" if inspect.iscoroutinefunction(value) else "def", *parameters(value)]
    return ["attribute"] if member else []


def parameters(function):
    """Yield `0:name` for a positional parameter and `name` for a keyword-only one.

    `!` follows a required parameter, and `=value` one with a literal default.
    """
    listed = inspect.signature(function).parameters.values()
    for position, one in enumerate(p for p in listed if p.name not in ("self", "cls")):
        if one.kind is one.VAR_KEYWORD:
            match = re.search(r"Unpack\[(?:\w+\.)*(\w+)", str(one.annotation))
            options = match and inspect.unwrap(function).__globals__.get(match[1])
            yield from getattr(options, "__annotations__", ["**"])
        elif one.kind is one.VAR_POSITIONAL:
            yield f"{position}:*"
        else:
            prefix = "" if one.kind is one.KEYWORD_ONLY else f"{position}:"
            name = "" if one.kind is one.POSITIONAL_ONLY else one.name
            yield prefix + name + ("!" if one.default is one.empty else default(one.default))


def default(value):
    """Format a default. None and sentinels are omitted, because they only mean "not given"."""
    return f"={value!r}".replace(" ", r"\x20") if type(value) in (int, float, str, bool) else ""


def _modules():
    for module in map(import_module, EXPORTING):
        yield module, module.__all__
    for module in _children("folkmoot.integrations"):
        yield module, _defined(module, callable)
    families = sorted({machine.__module__.rpartition(".")[0] for machine in BUILTIN_MACHINES})
    proxies = [m for one in families for m in _children(one) if not m.__name__.endswith("_machine")]
    proxies += map(import_module, PUBLIC_HELPERS)
    for module in (*proxies, *map(import_module, ("folkmoot.core.errors", "folkmoot.core.config"))):
        yield module, _defined(module, inspect.isclass)
    plugin = import_module("folkmoot.testing.plugin")
    yield plugin, [name for name in vars(plugin) if name.startswith("folkmoot_")]


def _children(package):
    found = pkgutil.iter_modules(import_module(package).__path__)
    return [import_module(f"{package}.{one.name}") for one in found if one.name[0] != "_"]


def _defined(module, predicate):
    return [
        name
        for name, value in inspect.getmembers(module, predicate)
        if name[0] != "_"
        and name not in INTERNAL
        and getattr(value, "__module__", "") == module.__name__
    ]


def _is_our_class(value):
    return inspect.isclass(value) and value.__module__.startswith("folkmoot")


@cache
def _members(cls):
    found = set()
    for base in filter(_is_our_class, cls.__mro__):
        found |= {*vars(base), *inspect.get_annotations(base)}
        if inspect.isfunction(base.__init__):
            steps = dis.get_instructions(base.__init__)
            found |= {step.argval for step in steps if step.opname == "STORE_ATTR"}
    return {name for name in found if name[0] != "_" or name in PROTOCOLS}


def _class_facts(cls):
    facts = ["class"]
    is_error = issubclass(cls, BaseException)
    if is_error:
        facts += [f"base:{base.__name__}" for base in cls.__mro__[1:-2] if base.__name__[0] != "_"]
        facts += [f"{key}:{getattr(cls, key)}" for key in ("code", "applied") if hasattr(cls, key)]
    is_constructed = (
        is_error
        or hasattr(cls, "__match_args__")
        or cls.__name__ in CONSTRUCTED
        or cls.__module__.startswith("folkmoot.integrations")
    )
    if is_constructed and inspect.isfunction(cls.__init__):
        facts += parameters(cls.__init__)
    return facts
