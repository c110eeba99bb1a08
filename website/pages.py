"""Hooks of MkDocs: the pages that are made of something else than docs/.

- Home is the README, with the list of all pages below it.
- Each example, CONTRIBUTING.md and CHANGELOG.md have a page.
- The API reference comes from docstrings, the commands from `--help`, and the limit warnings from
  the remedies of `doctor`. The other reference pages are committed: see refresh.py.
- Links that lead out of docs/ lead to these pages.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import commands  # MkDocs puts this directory on the path while it loads the hook
import links
import reference
import tables
from mkdocs.structure.files import File, Files

ROOT = Path(__file__).parent.parent
_COMMENT = re.compile(r"^<!-- (?:ci|snippet): .*?-->\n", re.M)
_STYLE = """\
/* Leave room for comments at the end of code lines. */
.md-grid { max-width: 82rem; }
/* The theme's teal and its accent lack the contrast of 4.5:1 with white that WCAG AA asks for. */
[data-md-color-primary="teal"] { --md-primary-fg-color: #00796b; --md-accent-fg-color: #004d40; }
[data-md-color-scheme="slate"][data-md-color-primary="teal"] {
  --md-accent-fg-color: #64ffda; --md-code-hl-number-color: #f08579;
}
/* Do not break a name to narrow its column. A wide table scrolls instead. */
.md-typeset table code { word-break: normal; }
@media (max-width: 45em) {
  .md-typeset table:not([class]) :is(td, th) { padding: 0.6em; min-width: 0; }
}
"""


def on_config(config: Any) -> None:
    """Expand the navigation entry for `reference/index.md` into all the API pages."""
    config.nav = _with_reference(config.nav)


def _with_reference(nav: Any) -> Any:
    if isinstance(nav, list):
        return [_with_reference(item) for item in nav]
    if isinstance(nav, dict):
        return {
            title: [*reference.pages()] if item == "reference/index.md" else _with_reference(item)
            for title, item in nav.items()
        }
    return nav


def on_files(files: Files, config: Any) -> Files:
    """Add the pages that are made here."""
    made = {
        "contributing.md": (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8"),
        "threat-model.md": (ROOT / "SECURITY.md").read_text(encoding="utf-8"),
        "changelog.md": (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"),
        "wide.css": _STYLE,
        "reference/commands.md": commands.commands_page(),
        "reference/warnings.md": tables.warnings_page(),
        **reference.pages(),
    }
    for path in sorted((ROOT / "examples").glob("*.py")):
        source = path.read_text(encoding="utf-8")
        made[f"examples/{path.stem}.md"] = f"# {path.name}\n\n```python\n{source}```\n"
    index = (ROOT / "examples/README.md").read_text(encoding="utf-8")
    made["examples/index.md"] = index.replace(".py)", ".md)")
    for path in (*(ROOT / "deploy").rglob("*.*"), *(ROOT / "examples/gateway").glob("*.*")):
        made[path.relative_to(ROOT).as_posix()] = path.read_text(encoding="utf-8")
    for path in (ROOT / "clients").glob("*/README.md"):
        text = path.read_text(encoding="utf-8").replace("](../../docs/", "](../../")
        made[path.relative_to(ROOT).as_posix()] = text
    for name, text in made.items():
        files.append(File.generated(config, name, content=text))
    return files


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    """Put the README on the first page, and have links lead to the pages that are there."""
    if page.file.src_uri == "index.md":
        readme = (ROOT / "README.md").read_text(encoding="utf-8")
        readme = readme.partition("\n## Documentation")[0].replace("](docs/", "](")
        markdown = readme + "\n\n" + markdown.replace("# Documentation", "## All pages", 1)
    up = "../" * page.file.src_uri.count("/")
    if not page.file.src_uri.startswith("reference/"):
        markdown = links.for_site(page.file.src_uri, markdown)
    markdown = re.sub(r"\]\((?:\.\./)*examples/(\w+)\.py\)", rf"]({up}examples/\1.md)", markdown)
    markdown = re.sub(r"\]\((?:\.\./)*examples\)", f"]({up}examples/index.md)", markdown)
    markdown = re.sub(r"\]\((?:\.\./)*CONTRIBUTING\.md", f"]({up}contributing.md", markdown)
    markdown = re.sub(r"\]\((?:\.\./)*SECURITY\.md", f"]({up}threat-model.md", markdown)
    markdown = re.sub(r"\]\((?:\.\./)*CHANGELOG\.md", f"]({up}changelog.md", markdown)
    markdown = re.sub(r"\]\((?:\.\./)+(clients|deploy|examples/gateway)/", rf"]({up}\1/", markdown)
    if page.file.src_uri in ("contributing.md", "threat-model.md", "changelog.md"):
        markdown = markdown.replace("](docs/", "](")
    markdown = re.sub(
        r"\[([^]]+)\]\((?:LICENSE|(?:changes|tests|tools|benchmarks)/README\.md)\)", r"\1", markdown
    )
    return _COMMENT.sub("", markdown)
