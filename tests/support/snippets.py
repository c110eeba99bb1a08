"""Extract the programs from the manual's pages."""

import ast
import re
import textwrap
from pathlib import Path
from types import CodeType

import attrs

from tests import ROOT

LOCAL_URL = '"folkmoot://127.0.0.1:7400"'
GUIDE_URL = '"shared://./data"'
FENCE = re.compile(r"^(?P<indent> *)(?P<ticks>`{3,})(?P<language>[\w-]*)")
MARK = re.compile(r"^ *<!-- snippet: *(?P<word>[a-z]+) *(?P<reason>.*?) *-->$")


@attrs.define
class Program:
    """One code block of a page, or several that are joined by `continues` marks."""

    path: str
    line: int
    blocks: list[tuple[int, str]]  # (line of the fence, source)
    skip: str | None = None

    def compile(self) -> list[CodeType]:
        """Compile with the page's own line numbers, so that a traceback points into the page."""
        flags = ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
        is_guide = any(map(Path(self.path).match, ("README.md", "getting-started.md", "guide/*")))
        url = GUIDE_URL if is_guide else LOCAL_URL
        return [
            compile("\n" * line + text.replace(url, '"memory://"'), self.path, "exec", flags=flags)
            for line, text in self.blocks
        ]


def programs(path: str, text: str) -> list[Program]:
    """Extract a page's programs. Raise ValueError for an invalid code block or snippet mark."""
    found: list[Program] = []
    lines = iter(enumerate(text.splitlines(), start=1))
    mark: re.Match[str] | None = None
    for number, line in lines:
        fence = FENCE.match(line)
        if fence is None:
            mark = MARK.match(line)
            continue
        body: list[str] = []
        for _, inner in lines:
            if re.fullmatch(rf" *{fence['ticks']}`* *", inner):
                break
            body.append(inner)
        else:
            raise ValueError(f"{path}:{number}: this block is never closed")
        where = f"{path}:{number}"
        word, mark, reason = (mark["word"], None, mark["reason"]) if mark else ("", None, "")
        if fence["language"] in {"py", "python3", "pycon", "Python"}:
            raise ValueError(f"{where}: write ```python, or nobody runs this block")
        if fence["language"] != "python":
            if word:
                raise ValueError(f"{where}: a snippet mark before a block that is not python")
            continue
        block = (number, textwrap.dedent("\n".join(body)))
        match word, bool(reason):
            case "", False:
                found.append(Program(path, number, [block]))
            case "continues", False:
                if not found or found[-1].skip is not None:
                    raise ValueError(f"{where}: there is no block before it to continue")
                found[-1].blocks.append(block)
            case "skip", True:
                found.append(Program(path, number, [block], skip=reason))
            case _:
                raise ValueError(f"{where}: unknown mark '{word} {reason}', or skip lacks a reason")
    return found


def pages() -> list[Program]:
    paths = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
    return [
        program
        for path in paths
        for program in programs(str(path.relative_to(ROOT)), path.read_text(encoding="utf-8"))
    ]
