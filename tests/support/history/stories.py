"""Write histories in a short notation, and check them."""

from __future__ import annotations

import json
import re
from ast import literal_eval
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from folkmoot.history.calls import Call
from folkmoot.history.checking import check
from folkmoot.history.models.part import equals
from folkmoot.history.reading import read
from folkmoot.history.search import Operation, Rule, Verdict

CHOICE = re.compile(r"\{\{(.*?) \|\| (.*?)\}\}")
STEP = re.compile(r"(\w): (read )?(\w+)(?:\((.*)\))?(?: fence (\d+))? -> (?:!(\w+) )?(.*)")


def lines_of(story: str) -> Iterator[dict[str, Any]]:
    title, *steps = story.splitlines()
    kind, _, config = title.rpartition(": ")[0].partition(" ")
    for client in "abc":
        about = {"format": 1, "name": client, "cluster": "c", "clock": "c", "unix_time": 0}
        yield {"kind": "client", "client": client, "time": 0, **about}
    for number, step in enumerate(steps, 1):
        found = STEP.fullmatch(step)
        assert found, step
        client, is_read, name, args, token, error, output = found.groups()
        line = {"client": client, "id": number, "index": 1000 + number, "session": ord(client)}
        line |= {"type": kind, "resource": "r", "config": literal_eval(config or "{}")}
        line |= {"input": [name, *literal_eval(f"[{args}]")], "resource_id": 1000}
        line |= {"began": 10 * number, "time": 10 * number + 1, "consistency": "linearizable"}
        if token:
            line |= {"type": "map", "resource_id": 1001, "fence": [1000, int(token)]}
        ending = "read" if is_read else "event" if name == "event" else "return"
        if ending == "return":
            yield line | {"kind": "call"}
        if output != "?":
            refusal = {"error": error} if error else {}
            yield line | {"kind": ending, "output": literal_eval(output)} | refusal


def told(story: str, wrong_at: int | None = None) -> str:
    """Convert a history in this module's short notation to JSON lines.

    The notation offers pairs of a correct and a wrong alternative (see `CHOICE`). The correct one
    is used, except in the pair that starts at character offset `wrong_at`.
    """
    chosen = CHOICE.sub(lambda choice: choice[2 if choice.start() == wrong_at else 1], story)
    return "".join(json.dumps(line) + "\n" for line in lines_of(chosen))


def verdicts(path: Path) -> set[Verdict]:
    return {check(read([path]), in_log_order=strict).verdict for strict in (True, False)}


def operation(began: float, ended: float, rule: Rule, *args: int, index: int = 0) -> Operation:
    call = Call("c", rule.__name__, args, began, ended, index=index, is_read=rule is equals)
    return Operation(call, rule, args)
