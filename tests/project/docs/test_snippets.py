"""Run every ```python block of the README and of docs/, so that no example can rot.

A block runs as a program of its own, as `__main__`, in an empty directory. If it awaits at top
level it runs inside `async with folkmoot.open() as cluster`, so that a page can show two lines
about a map without twelve lines around them. An HTML comment on the line before changes this:

    <!-- snippet: continues -->       go on in the namespace of the block before it, in one run
    <!-- snippet: skip REASON -->     do not run it; the reason shows in the report

Each program runs on asyncio and on trio. The URL of `folkmoot up`, "folkmoot://127.0.0.1:7400", is
replaced by "memory://", so that the tests need no server and never touch a developer's cluster.
So is the shared directory of the README and the guide, because their programs keep their cluster
open until they exit.
"""

import atexit
import contextlib
import functools
import inspect
import re
import sys
import weakref
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import anyio
import pytest

import folkmoot.sync  # noqa: F401 - imported by a snippet, it would shut down with that test
from tests import ROOT
from tests.support.snippets import Program, pages, programs


def run(program: Program, backend: str, namespace: dict[str, Any]) -> None:
    codes = program.compile()
    if not any(code.co_flags & inspect.CO_COROUTINE for code in codes):
        for code in codes:
            exec(code, namespace)
        return

    async def main() -> None:
        import folkmoot

        imported = re.compile(r"^import .*\bfolkmoot\b", re.MULTILINE)
        is_to_paste = program.path.startswith(("README", "docs/primitives"))
        assert not (is_to_paste and any(imported.search(text) for _, text in program.blocks)), (
            "pasted into a function that has used `folkmoot` before, this import breaks it"
        )
        async with folkmoot.open() as cluster:
            namespace.update(cluster=cluster, folkmoot=folkmoot)
            for code in codes:
                if inspect.iscoroutine(result := eval(code, namespace)):
                    await result

    anyio.run(main, backend=backend)


@pytest.fixture
def namespace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Any]]:
    """Be a fresh `__main__` in an empty directory, untouched by the caller's environment.

    What a program leaves to its exit is done at the end of its test: a cluster that lived on in a
    thread would meet the bugs that other tests plant.
    """
    main = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", main)
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("FOLKMOOT_URL", raising=False)
    weakref.finalize(
        main, int
    ).detach()  # its own part at the exit comes once per process: not here
    with contextlib.ExitStack() as at_exit:
        monkeypatch.setattr(atexit, "register", at_exit.callback)
        yield vars(main)


@pytest.mark.heavy
@pytest.mark.parametrize("backend", ["asyncio", "trio"])
@pytest.mark.parametrize("program", pages(), ids=lambda program: f"{program.path}:{program.line}")
def test_snippet(
    program: Program, backend: str, namespace: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    if program.skip is not None:
        pytest.skip(program.skip)
    monkeypatch.setattr(anyio, "run", functools.partial(anyio.run, backend=backend))
    run(program, backend, namespace)


PAGE = """
```python
first = 1
```
<!-- snippet: continues -->
```python
second = first + 1
raise ZeroDivisionError
```
```sh
make test
```
<!-- snippet: skip needs a cluster -->
```python
never()
```
"""


def test_a_page_is_cut_into_programs() -> None:
    run_together, skipped = programs("page.md", PAGE)
    assert [line for line, _ in run_together.blocks] == [2, 6]
    assert run_together.skip is None
    assert skipped.skip == "needs a cluster"


def test_a_failing_block_fails_and_its_line_is_the_pages(namespace: dict[str, Any]) -> None:
    program = programs("page.md", PAGE)[0]
    with pytest.raises(ZeroDivisionError) as caught:
        run(program, "asyncio", namespace)
    assert namespace["second"] == 2
    assert caught.traceback[-1].lineno + 1 == 8


@pytest.mark.parametrize(
    "page",
    [
        "```python\nnever_closed = 1",
        "```py\nnever_run = 1\n```",
        "<!-- snippet: skip -->\n```python\n```",
        "<!-- snippet: sleeps -->\n```python\n```",
        "<!-- snippet: continues -->\n```python\n```",
        "<!-- snippet: skip why -->\n```sh\n```",
    ],
)
def test_a_block_that_would_not_run_as_meant_is_refused(page: str) -> None:
    with pytest.raises(ValueError, match=r"page\.md:\d+: "):
        programs("page.md", page)


def test_a_name_has_one_type_on_all_pages() -> None:
    """A reader tries the examples on one cluster, where a name that is taken is refused."""
    types: dict[str, set[str]] = {}
    folders = [ROOT / "docs" / name for name in ("", "guide", "primitives")]
    for page in [ROOT / "README.md", *(page for one in folders for page in one.glob("*.md"))]:
        for kind, name in re.findall(r'cluster\.(\w+)\("([\w-]+)"', page.read_text()):
            if (ROOT / f"docs/primitives/{kind}.md").exists():
                types.setdefault(name, set()).add(kind)
    assert len(types) > 20
    assert {name: kinds for name, kinds in types.items() if len(kinds) > 1} == {}
