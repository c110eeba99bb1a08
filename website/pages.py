"""Hooks of MkDocs: the pages that are made of something else than docs/.

- Home is the README, with the table of all pages below it.
- Each example, the reference (from the docstrings), CONTRIBUTING.md and CHANGELOG.md have a page.
- Links that lead out of docs/ lead to these pages.
"""

from __future__ import annotations

import ast
import re
from pathlib import Path
from typing import Any

from mkdocs.structure.files import File, Files

ROOT = Path(__file__).parent.parent
REFERENCE = {
    "cluster": ("Cluster", ["folkmoot.open", "folkmoot.Cluster", "folkmoot.ClientStats"]),
    "primitives": (
        "Primitives",
        [
            *("folkmoot.Lock", "folkmoot.Grant", "folkmoot.Map", "folkmoot.Entry"),
            *("folkmoot.Changed", "folkmoot.Deleted", "folkmoot.Resync"),
            *("folkmoot.Election", "folkmoot.Term", "folkmoot.Leader", "folkmoot.Candidate"),
            *("folkmoot.Counter", "folkmoot.Topic", "folkmoot.Message", "folkmoot.Delivery"),
        ],
    ),
    "threads": (
        "Threads",
        [
            *("folkmoot.sync.open", "folkmoot.sync.Cluster", "folkmoot.sync.Lock"),
            *("folkmoot.sync.Grant", "folkmoot.sync.Map", "folkmoot.sync.Election"),
            *("folkmoot.sync.Term", "folkmoot.sync.Counter", "folkmoot.sync.Topic"),
            *("folkmoot.sync.Watch", "folkmoot.sync.Messages", "folkmoot.sync.Consumer"),
        ],
    ),
    "testing": (
        "Testing",
        [
            *("folkmoot.testing.simulate", "folkmoot.testing.Simulation"),
            *("folkmoot.testing.Process", "folkmoot.testing.Servers"),
        ],
    ),
    "machines": (
        "Machines",
        [
            *("folkmoot.Machine", "folkmoot.command", "folkmoot.query", "folkmoot.frees"),
            *("folkmoot.Context", "folkmoot.QueryContext", "folkmoot.ResourceHandle"),
            "folkmoot.Node",
        ],
    ),
    "settings": (
        "Settings",
        [
            *("folkmoot.ClientConfig", "folkmoot.NodeConfig", "folkmoot.Member"),
            *("folkmoot.AdminConfig", "folkmoot.AuditConfig"),
            *("folkmoot.RaftConfig", "folkmoot.StorageConfig", "folkmoot.LimitsConfig"),
        ],
    ),
}
"""Per page its title and what stands on it. The errors are found by themselves."""
_COMMENT = re.compile(r"^<!-- (?:ci|snippet): .*?-->\n", re.M)


def on_files(files: Files, config: Any) -> Files:
    """Add the pages that are made here."""
    made = {
        "contributing.md": (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8"),
        "threat-model.md": (ROOT / "SECURITY.md").read_text(encoding="utf-8"),
        "changelog.md": (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"),
        "wide.css": ".md-grid { max-width: 82rem; }\n",  # for programs with remarks at their side
        "reference/errors.md": _reference("Errors", _errors()),
    }
    for name, (title, members) in REFERENCE.items():
        made[f"reference/{name}.md"] = _reference(title, members)
    rows = []
    for path in sorted((ROOT / "examples").glob("*.py")):
        source = path.read_text(encoding="utf-8")
        purpose = (ast.get_docstring(ast.parse(source)) or "").partition("\n")[0]
        rows.append(f"| [{path.name}]({path.stem}.md) | {purpose} |")
        made[f"examples/{path.stem}.md"] = f"# {path.name}\n\n```python\n{source}```\n"
    made["examples/index.md"] = "# Examples\n\n| program | |\n|---|---|\n" + "\n".join(rows) + "\n"
    for path in (ROOT / "deploy").rglob("*.*"):
        made[path.relative_to(ROOT).as_posix()] = path.read_text(encoding="utf-8")
    for name, text in made.items():
        files.append(File.generated(config, name, content=text))
    return files


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    """Put the README on the first page, and have links lead to the pages that are there."""
    if page.file.src_uri == "index.md":
        readme = (ROOT / "README.md").read_text(encoding="utf-8")
        readme = readme.partition("\n## Further reading")[0].replace("](docs/", "](")
        markdown = readme + "\n\n" + markdown.replace("# Documentation", "## All pages", 1)
    up = "../" * page.file.src_uri.count("/")
    markdown = re.sub(r"\]\((?:\.\./)*examples/(\w+)\.py\)", rf"]({up}examples/\1.md)", markdown)
    markdown = re.sub(r"\]\((?:\.\./)*examples\)", f"]({up}examples/index.md)", markdown)
    markdown = re.sub(r"\]\((?:\.\./)*CONTRIBUTING\.md", f"]({up}contributing.md", markdown)
    markdown = re.sub(r"\]\((?:\.\./)*SECURITY\.md", f"]({up}threat-model.md", markdown)
    markdown = re.sub(r"\]\((?:\.\./)*CHANGELOG\.md", f"]({up}changelog.md", markdown)
    markdown = re.sub(r"\]\((?:\.\./)+deploy/", f"]({up}deploy/", markdown)
    if page.file.src_uri in ("contributing.md", "threat-model.md", "changelog.md"):
        markdown = markdown.replace("](docs/", "](")
    markdown = re.sub(r"\[([^]]+)\]\((?:LICENSE|changes/README\.md)\)", r"\1", markdown)
    return _COMMENT.sub("", markdown)


def _reference(title: str, members: list[str]) -> str:
    return f"# {title}\n\n" + "\n\n".join(f"::: {name}" for name in members) + "\n"


def _errors() -> list[str]:
    """Name the errors that the package offers, in the order of their module."""
    source = (ROOT / "folkmoot" / "core" / "errors.py").read_text(encoding="utf-8")
    offered = (ROOT / "folkmoot" / "__init__.py").read_text(encoding="utf-8")
    names = [node.name for node in ast.parse(source).body if isinstance(node, ast.ClassDef)]
    return [f"folkmoot.{name}" for name in names if f'"{name}"' in offered]
