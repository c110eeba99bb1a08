"""The harness of the primitives' own tests, and golden scripts.

`play` runs a golden script: one step per line, followed by the indented trace that it causes.

    config {'low': 0}          the resource's configuration; must come first
    version 1                  use this machine version from here on (default: the newest)
    s1 add 3                   session 1 issues a command: name, then arguments as Python literals
        -> [3, 1]              its result, or `!! code: message data`
        s2 @1 changed [3, 0]   an event: session, index, kind, payload
    s1 ? get                   session 1 runs a query
    advance 1000               advance log time by 1000 ms, and run the deadlines that are due
    end s1                     end the session
    cut s1                     cut the session's subscriptions
    restart                    restore the machine from its snapshot or its retained items
    items                      print the live retained items: {index: ordinals}
    # anything                 a comment

Every script ends with an implicit `restart`.
"""

import ast
from pathlib import Path
from typing import Any

import pytest

from folkmoot.core.errors import CommandError
from folkmoot.core.state.machine import Machine
from folkmoot.testing.machine import MachineHarness, MachineTwins
from tests import ROOT
from tests.support import invariants

SCRIPTS = ROOT / "tests/data/scripts"


class Harness(MachineHarness):
    """A `MachineHarness` that also checks the documented invariants of the machine's classes."""

    def digest(self, *, always: bool = False) -> bytes:
        if self.thorough or always:
            invariants.check(self.machine)
        return super().digest(always=always)


class Twins(MachineTwins):
    """`MachineTwins` with the invariant checks of `Harness`."""

    harness = Harness


def play(kind: type[Machine], script: str) -> str:
    """Run a script; return it with the trace that it causes now."""
    harness = Harness(kind)
    out: list[str] = []
    for line in script.splitlines():
        if line.startswith(" "):
            continue  # the trace of an earlier run
        out.append(line)
        words = line.split(None, 1)
        if not words or line.startswith("#"):
            continue
        if words[0] == "config":
            harness = Harness(kind, ast.literal_eval(words[1]))
            continue
        out += [f"    {answer}" for answer in _step(harness, words[0], words[1:])]
        out += [
            f"    s{event.session} @{event.index} {event.kind} {event.payload}"
            + (" kept" if event.keep else "")
            for event in harness.take()
        ]
    harness.restart()  # raises unless the restored state is the same
    return "\n".join(out) + "\n"


def _step(harness: Harness, who: str, rest: list[str]) -> list[str]:
    match who, rest:
        case "restart", []:
            harness.restart()
        case "items", []:
            return [str({index: harness.log.ordinals(index) for index in sorted(harness.log.live)})]
        case "version", [text]:
            harness.version = int(text)
        case "advance", [text]:
            harness.advance(int(text))
        case "end", [text]:
            harness.end(int(text.removeprefix("s")))
        case "cut", [text]:
            return [f"-> {harness.cut(int(text.removeprefix('s')))}"]
        case _, [text] if who.startswith("s"):
            is_query = text.startswith("? ")
            name, _, literals = text.removeprefix("? ").partition(" ")
            args = ast.literal_eval(f"({literals},)") if literals else ()
            call = harness.query if is_query else harness.command
            try:
                return [f"-> {call(int(who[1:]), name, *args)}"]
            except CommandError as error:
                data = "" if error.data is None else f" {error.data}"
                return [f"!! {error.code}: {error}{data}"]
        case _:
            raise ValueError(f"no such step: {who} {rest}")
    return []


def scripts(folder: str) -> list[Any]:
    """Return the golden scripts in `tests/data/scripts/<folder>`, to parametrize a test with."""
    found = sorted((SCRIPTS / folder).glob("*.txt"))
    assert found, f"no scripts in {SCRIPTS / folder}"
    return [pytest.param(path, id=path.stem) for path in found]


def check_script(kind: type[Machine], path: Path, rewrite: bool) -> None:
    """Compare a golden script with its current trace, or update the file if `rewrite` is set."""
    text = path.read_text(encoding="utf-8")
    now = play(kind, text)
    if rewrite:
        path.write_text(now, encoding="utf-8")
        return
    assert now == text, (
        f"{path} tells something else now. What a released command does must stay: see "
        '"Changing replicated behaviour" in docs/internals/adding.md. Else --rewrite, and '
        "review the diff"
    )
