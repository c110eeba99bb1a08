"""Code decides by an error's class or fields. Only `server_texts.py` reads our own messages.

The errors of Python and of libraries often have nothing but their text, so that may be read.
"""

import ast
import re

import pytest

from tests import ROOT

SEARCHES = {"startswith", "endswith", "find", "index", "count"}
PATTERN_SEARCHES = {"search", "match", "fullmatch", "findall", "finditer"}
EDITS = {"replace", "removeprefix", "removesuffix", "partition", "rpartition", "split"}
PROSE = r"(?:\w+\.)*(?:message|reason|why|trouble|note)"
"""The names under which the package passes on the text of a failure."""
ERROR_TEXT = re.compile(r"(?:str|__str__|text_of)\(([\w.]+)\)|([\w.]*error)\.args\[0\]")
SUSPECT = re.compile(r"(?:str|__str__|text_of)\(|args\[0\]|\b(?:message|reason|why|trouble|note)\b")
PHRASE = re.compile(r"""\b[A-Z_]{3,}\b|['"].*[a-z] [a-z].*['"]""")


def our_errors(sources):
    """Return the names of FolkmootError and its subclasses."""
    classes = re.findall(r"^class (\w+)\((.*)\):", "\n".join(sources), re.MULTILINE)
    names, found = set(), {"FolkmootError"}
    while found:
        names |= found
        found = {name for name, bases in classes if words(bases) & names} - names
    return names


def words(text):
    return set(re.findall(r"\w+", text))


def subjects(node):
    """Return the expressions whose content a node depends on."""
    match node:
        case ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=[searched]):
            return [searched]
        case ast.Call(func=ast.Attribute(attr=method, value=owner), args=[first, *_]):
            if method in SEARCHES or (method in EDITS and PHRASE.search(ast.unparse(first))):
                return [owner]
            return node.args[-1:] if method in PATTERN_SEARCHES else []
    return []


def readings(function, ours):
    """Yield the expressions in a function that depend on the wording of our own message."""
    nodes = list(ast.walk(function))
    kinds = [(one.name, one.type) for one in nodes if isinstance(one, ast.ExceptHandler)]
    kinds += [(one.arg, one.annotation) for one in nodes if isinstance(one, ast.arg)]

    def is_ours(name):
        declared = [ast.unparse(kind) for one, kind in kinds if one == name and kind]
        return bool(words(" ".join(declared)) & ours) if declared else name.endswith("error")

    def has_text(node):
        return any(is_ours(a or b) for a, b in ERROR_TEXT.findall(ast.unparse(node)))

    assigned = [one for one in nodes if isinstance(one, ast.Assign)]
    copies = {ast.unparse(one.targets[0]) for one in assigned if has_text(one.value)}
    for node in nodes:
        is_equality = isinstance(node, ast.Compare) and type(node.ops[0]) in (ast.Eq, ast.NotEq)
        if (is_equality and has_text(node)) or any(
            has_text(one) or ast.unparse(one) in copies or re.fullmatch(PROSE, ast.unparse(one))
            for one in subjects(node)
        ):
            yield node


def suspects(source):
    """Return the functions that may read a message. Examining all would take many seconds."""
    lines = [number for number, line in enumerate(source.split("\n"), 1) if SUSPECT.search(line)]
    return [
        node
        for node in (ast.walk(ast.parse(source)) if lines else ())
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and any(node.lineno <= line <= node.end_lineno for line in lines)
    ]


@pytest.mark.parametrize(
    ("body", "is_reading"),
    [
        ("try: f()\n except Overloaded as e: return 'full' in str(e).lower()", True),
        ("try: f()\n except Overloaded as e: text = str(e); return text.endswith('x')", True),
        ("try: f()\n except Overloaded as e: return str(e) == 'full'", True),
        ("try: f()\n except Overloaded as e: return str(e).replace(ADVICE, '')", True),
        ("return re.search('a', call.error.args[0])", True),
        ("return any(cause in message for cause in CAUSES)", True),
        ("return why.startswith('item ')", True),
        ("try: f()\n except ValueError as error: return 'map key' in str(error)", False),
        ("try: f()\n except Overloaded as e: return str(e).removeprefix(address)", False),
    ],
)
def test_the_search_finds_each_way_to_read_a_message(body, is_reading):
    functions = suspects(f"def g():\n {body}")
    assert any(any(readings(one, {"Overloaded"})) for one in functions) == is_reading


@pytest.mark.heavy
def test_no_other_module_reads_the_text_of_an_error():
    paths = [path for path in (ROOT / "folkmoot").rglob("*.py") if path.name != "server_texts.py"]
    sources = {path: path.read_text(encoding="utf-8") for path in paths}
    ours = our_errors(sources.values())
    found = {
        f"{path.relative_to(ROOT)}:{node.lineno}: {ast.unparse(node)}"
        for path, source in sources.items()
        for function in suspects(source)
        for node in readings(function, ours)
    }
    assert not found, "\n".join(sorted(found))
