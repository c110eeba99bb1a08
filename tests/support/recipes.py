"""Load the programs of docs/recipes.md."""

from types import SimpleNamespace

from tests import ROOT
from tests.support.snippets import GUIDE_URL, programs

PAGE = "docs/recipes.md"

BATCHES = "Process jobs in batches"
PATTERN = "Subscribe by pattern"


def load(heading, url, changes=None):
    """Run the program under a heading on the cluster at `url`, and return its globals.

    `changes` maps pieces of the program, which must each occur once, to their replacements.
    """
    text = (ROOT / PAGE).read_text(encoding="utf-8")
    heading_line = text.splitlines().index(f"## {heading}") + 1
    [(line, source)] = next(one for one in programs(PAGE, text) if one.line > heading_line).blocks
    for old, new in {GUIDE_URL: repr(url), **(changes or {})}.items():
        if source.count(old) != 1:
            raise LookupError(f"{old!r} occurs {source.count(old)} times under {heading!r}")
        source = source.replace(old, new)
    recipe = SimpleNamespace()
    exec(compile("\n" * line + source, str(ROOT / PAGE), "exec"), vars(recipe))
    return recipe


def is_drained(queue):
    status = queue.status()
    return not (status.ready or status.blocked or status.delayed or status.running)
