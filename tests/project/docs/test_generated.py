"""The generated parts of the manual match the code, and its links work in the repository."""

import re

import pytest

from folkmoot.primitives import BUILTIN_MACHINES
from website import limits, links, methods, refresh

REMEDY = "run `python -m website.refresh`"


def read(page):
    return (refresh.DOCS / page).read_text(encoding="utf-8")


def test_pages_are_current():
    pages = refresh.pages()
    assert [page for page in pages if read(page) != refresh.render(page)] == [], REMEDY


def test_every_primitive_lists_its_limits():
    assert limits.PRIMITIVES.keys() == {machine.type_name for machine in BUILTIN_MACHINES}
    assert limits.NOTES.keys() <= limits.PAGES.keys() <= set(refresh.pages())


@pytest.mark.parametrize(
    ("page", "row"),
    [
        ("counter", "| `add(n=1, **write)` | Add to the counter atomically. | The new value |"),
        ("map", "| `wait_for(key, *, equals=..., timeout=None)` |"),
        ("map", "| `Entry` or `None` |"),
        ("map", "| `Entry` | `value`, `version`, `ttl` |"),
        ("lock", "| A context manager that yields a `Grant` |"),
        ("group", "| `share(keys, **read)` |"),
    ],
)
def test_an_outdated_table_of_methods_is_replaced(page, row):
    text = methods.with_methods(f"primitives/{page}.md", f"{methods.START}outdated{methods.END}")
    assert row in text
    assert "outdated" not in text


def test_a_page_cannot_omit_its_table_or_a_method(monkeypatch):
    with pytest.raises(ValueError, match="exactly one block"):
        methods.with_methods("primitives/id_generator.md", "# ID generator\n")
    monkeypatch.setitem(methods.ORDER, "IdGenerator", {"": "next describe"})
    with pytest.raises(ValueError, match=r"differ in \['block'\]"):
        refresh.render("primitives/id_generator.md")


def test_an_outdated_limit_is_replaced():
    page = "primitives/list.md"
    current = limits.with_limits(page, "# List\n") + "\nLater text.\n"
    assert "| Values | 10,000 |" in current
    assert limits.with_limits(page, current.replace("10,000", "7")) == current
    with pytest.raises(ValueError, match="exactly one block"):
        limits.with_limits(page, current.replace(limits.END, ""))


@pytest.mark.parametrize(
    ("code", "target"),
    [
        ("`help(folkmoot.Map.set)`", "../../folkmoot/primitives/maps/map.py"),
        ("`help(folkmoot.integrations.sql.fence)`", "../../folkmoot/integrations/sql.py"),
    ],
)
def test_a_link_to_a_help_text_is_added_or_corrected(code, target):
    for text in (code, f"[{code}](moved.py)"):
        assert links.for_repository("guide/page.md", f"({text})") == f"([{code}]({target}))"


@pytest.mark.parametrize(
    ("name", "anchor"), [("log check", "#folkmoot-log-check"), ("COMMAND", "")]
)
def test_a_command_has_a_link_only_on_the_site(name, anchor):
    code = f"`folkmoot {name} --help`"
    assert links.for_repository("guide/page.md", f"[{code}](moved.md)") == code
    assert links.for_site("guide/page.md", code) == f"[{code}](../reference/commands.md{anchor})"


def test_the_site_links_to_the_table_of_warnings_instead_of_its_source():
    text = "[warnings](../folkmoot/core/diagnostics/limits.py)"
    assert links.for_site("monitoring.md", text) == "[warnings](reference/warnings.md)"


def test_links_lead_to_files_of_the_repository():
    """The site's build cannot check this, because it adds pages and rewrites links."""
    found = [
        (path, target)
        for path in (*refresh.DOCS.parent.glob("*.md"), *refresh.DOCS.rglob("*.md"))
        for target in re.findall(r"\]\(([\w./-]+)[#)]", path.read_text(encoding="utf-8"))
    ]
    assert len(found) > 500
    assert [(path, target) for path, target in found if not (path.parent / target).exists()] == []
