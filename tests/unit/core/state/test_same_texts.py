"""Pins the strings that can enter answers, events, faults and snapshots.

Every string in the code that applies entries counts as replicated, unless a rule here exempts it.
The golden file has neither locations nor variable names, so code can be moved and renamed.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator

import pytest

from folkmoot.core.errors import CommandError
from folkmoot.core.public_names import defining_module
from tests.support.core import pins

ADVICE = """
Replicas compare these texts, and count their bytes against a session's limit. To show users better
words, translate the message in folkmoot/core/diagnostics/server_texts.py. If a text cannot reach
replicated state, add its class or function to LOCAL, and delete its line.
"""
LOCAL = {
    # These stop one server, or go to its logs.
    *("MachineFault", "MachineMissing", "StorageCorrupt", "KnownFault", "check_known", "lacking"),
    *("TraceEvent", "rescue_command", "text_for_operators"),
    # These check a machine's class when it is defined.
    *("Registry", "check_hooks", "_check_actions", "declared_action"),
    # A fault records the type of an exception, but not its text.
    *("STALE_CONTEXT", "wrong_kind", "NotImplementedError"),
    # Only clients and queries use these.
    *("from_wire", "partly_done", "BlockingJob", "QueueStatus", "ListingContext"),
    # This refuses a connection.
    "other_identity",
    # These hold Python names.
    *("__all__", "__slots__", "__repr__", "TypeVar", "ParamSpec", "NewType", "export"),
}
"""Exempts the definitions of these names, calls to them, and their subclasses."""
LOCAL_IN_STATE = {"UsageError", "TypeError"}
"""In core/state these reject a class or break a resource. Elsewhere an answer may quote them."""
ERRORS = {
    kind.__name__
    for kind in CommandError.__subclasses__()
    if defining_module(kind) == defining_module(CommandError)
}
"""Their codes are replicated too, so a message is pinned together with its class."""


def _names(node: ast.AST) -> set[str]:
    match node:
        case ast.Call(func=ast.Name(name)) | ast.FunctionDef(name=name):
            return {name}
        case ast.Assign(targets=[ast.Name(name)]) | ast.AnnAssign(target=ast.Name(name)):
            return {name}
        case ast.ClassDef(name=name, bases=bases):
            return {name, *map(ast.unparse, bases)}
    return set()


def _template(node: ast.AST) -> str:
    if isinstance(node, ast.JoinedStr):
        return "".join(map(_template, node.values))
    if isinstance(node, ast.FormattedValue):
        conversion = f"!{node.conversion:c}" if node.conversion > 0 else ""
        spec = f":{_template(node.format_spec)}" if node.format_spec else ""
        match node.value:
            case ast.Subscript(slice=ast.Slice(upper=ast.Constant(int(length)))):
                return f"{{[:{length}]{conversion}{spec}}}"
        return f"{{{conversion}{spec}}}"
    return str(ast.literal_eval(node))


def texts(node: ast.AST, local: set[str]) -> Iterator[str]:
    """Yield the strings under a node, with `{}` for each interpolated value."""
    children: list[ast.AST] = []
    match node:
        case ast.Call(ast.Name("MachineFault"), [_, fault]):
            children.append(fault)
        case _ if _names(node) & local:
            pass
        case ast.Call(ast.Attribute(ast.Attribute(ast.Name("loggers")))):
            pass
        case ast.Call(ast.Name(name), [ast.Constant() | ast.JoinedStr(), *_]) if name in ERRORS:
            message, *others = texts(node.args[0], local)
            yield from (f"{name}({message})", *others)
            children += [*node.args[1:], *node.keywords]
        case ast.Assert() | ast.Expr(ast.Constant()) | ast.arg() | ast.Name():
            pass
        case ast.Constant(str() | bytes() as value):
            yield ascii(value)
        case ast.JoinedStr(parts):
            yield ascii(_template(node))
            children += [one.value for one in parts if isinstance(one, ast.FormattedValue)]
        case ast.Call(ast.Name("cast"), [_, value]):
            children.append(value)
        case _:
            types = getattr(node, "annotation", None), getattr(node, "returns", None)
            children += [one for one in ast.iter_child_nodes(node) if one not in types]
    for child in children:
        yield from texts(child, local)


@pytest.mark.heavy
def test_replicated_texts_are_unchanged(rewrite: bool) -> None:
    found: set[str] = set()
    for name, tree in pins.applying(without=frozenset()).items():
        if name == "folkmoot.core.protocol.releases":  # it describes upgrades to operators
            continue
        is_state = name.startswith("folkmoot.core.state.")
        found.update(texts(tree, LOCAL | LOCAL_IN_STATE if is_state else LOCAL))
    pins.check("texts.txt", sorted(found), ADVICE, rewrite=rewrite)


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("raise New(f'{a!r:.9} has ' f'{b[:64]}')", ["{!r:.9} has {[:64]}"]),
        ("why = f\"is {'on' if a else 'off'}\"", ["is {}", "on", "off"]),
        ("context.publish(a, 'done', {'key': b'x'})", ["done", "key", b"x"]),
        ("def f(a: 'A' = 'default') -> 'B':\n 'Docstring.'\n assert a, 'why'", ["default"]),
        ("raise StorageCorrupt('local')", []),
        ("raise MachineFault('local', Fault.of(1, 2, 'call()', 'raised'))", ["call()", "raised"]),
    ],
)
def test_the_scan_finds_the_replicated_strings_in_source_code(
    source: str, expected: list[object]
) -> None:
    assert [*texts(ast.parse(source), LOCAL)] == [*map(ascii, expected)]
