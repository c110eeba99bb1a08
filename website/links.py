"""Link the manual's references to `help(folkmoot.NAME)` and `folkmoot COMMAND --help`.

In the repository, a docstring's link leads to its source file, and a command has no link: the
reader runs it. On the site, both lead to the reference pages that are generated with it.
"""

from __future__ import annotations

import inspect
import pkgutil
import re
from importlib.util import find_spec
from pathlib import Path

import folkmoot
from folkmoot.core.public_names import defining_module

_PACKAGE_PARENT = Path(folkmoot.__file__).parents[1]


def _with_or_without_link(code: str) -> re.Pattern[str]:
    return re.compile(rf"(\[)?(?P<code>`{code}`)(?(1)\]\([^)]*\))")


_DOCSTRING = _with_or_without_link(r"help\((?P<name>folkmoot\.[\w.]+)\)")
_COMMAND = _with_or_without_link(r"folkmoot (?P<name>[a-z -]+|COMMAND) --help")
_WARNINGS = re.compile(r"\]\((?:\.\./)+folkmoot/core/diagnostics/limits\.py\)")


def for_repository(page: str, text: str) -> str:
    """Add or correct the links of a page, given its path below docs/."""
    up = "../" * page.count("/")

    def link_docstring(match: re.Match[str]) -> str:
        path = _source_file(match["name"]).relative_to(_PACKAGE_PARENT)
        return f"[{match['code']}]({up}../{path.as_posix()})"

    return _COMMAND.sub(r"\g<code>", _DOCSTRING.sub(link_docstring, text))


def for_site(page: str, text: str) -> str:
    """Link a page to the references of docstrings, commands and limit warnings.

    The site has no source files, so links to the package, tests or saved results become paths.
    """
    up = "../" * page.count("/")

    def link_command(match: re.Match[str]) -> str:
        anchor = "" if match["name"] == "COMMAND" else f"#folkmoot {match['name']}"
        return f"[{match['code']}]({up}reference/commands.md{anchor.replace(' ', '-')})"

    text = _COMMAND.sub(link_command, text)
    text = _WARNINGS.sub(f"]({up}reference/warnings.md)", text)
    text = _DOCSTRING.sub(r"[\g<code>][\g<name>]", text)
    text = re.sub(r"\[[^]]+\]\((?:\.\./)+(folkmoot/[^)]+)\)", r"`\1`", text)
    return re.sub(r"\[([^]]+)\]\((?:\.\./)+((?:tests|benchmarks)/[^)]+)\)", r"\1 (`\2`)", text)


def _source_file(name: str) -> Path:
    if name.startswith("folkmoot.integrations."):  # importing one would need its framework
        spec = find_spec(".".join(name.split(".")[:3]))
        if spec is None or spec.origin is None:
            raise ValueError(f"the manual refers to help({name}), which does not exist")
        return Path(spec.origin)
    value = pkgutil.resolve_name(name)
    if isinstance(value, type):
        value = pkgutil.resolve_name(defining_module(value))
    return Path(inspect.getfile(inspect.unwrap(getattr(value, "fget", value))))
