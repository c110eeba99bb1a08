"""Draw one run, by collecting its data and embedding it in `picture.html`.

Drawing has no effect on the run or its trace.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import attrs

from folkmoot.core.raft import Role
from tests.search.sim.application import Ask, Call
from tests.search.sim.checks import Checker
from tests.search.sim.client import SimClient
from tests.search.sim.member import Member
from tests.search.sim.network import Passage
from tests.search.sim.one_host import OneHost
from tests.search.sim.options import Options
from tests.search.sim.simulation import Failure, Simulation
from tests.search.sim.trace import in_words, show_frames

Item = dict[str, Any]
"""One thing in the picture: `shape`, `kind` (its colour), `lane`, `from`, `to`, `text`."""

PAGE = Path(__file__).with_name("picture.html")
TEXT_MAX = 160
MARKS = {
    **dict.fromkeys(("crash", "client crash", "disk lost", "too old"), "crash"),
    **dict.fromkeys(("slow disk", "failing disk", "full disk", "fault", "break"), "fault"),
    **dict.fromkeys(("members", "transfer", "stop", "upgrade", "rollback", "move"), "operator"),
    **dict.fromkeys(("compacted", "snapshot taken"), "snapshot"),
    **dict.fromkeys(("low memory", "last fault"), "fault"),
    "event": "event",
}
"""The kinds of trace record that are drawn as marks, each with its kind of mark."""


@attrs.define(eq=False, slots=False)
class Onlooker(Checker):
    """Uses the checker hooks to record states and calls for the picture. It checks nothing."""

    items: list[Item] = attrs.field(factory=list)
    _spans: dict[tuple[str, str], Item] = attrs.field(factory=dict)
    """(lane, shape) -> the span that is still open."""

    def look(self) -> None:
        """Record the state of every server and client after a scheduler event."""
        world = self.world
        found = {(one.name, "state"): _state_of_server(one) for one in world.members.values()}
        found |= {(one.name, "state"): _state_of_client(one) for one in world.clients.values()}
        for lane, _ in list(found):
            if ways := world.network.blocked_from(lane):
                found[lane, "blocked"] = "blocked", f"blocked: {' '.join(ways)}"
        for key, span in list(self._spans.items()):
            span["to"] = world.scheduler.now
            if found.get(key) != (span["kind"], span["text"]):
                del self._spans[key]
        for (lane, shape), (kind, text) in found.items():
            if (lane, shape) not in self._spans:
                self._spans[lane, shape] = span = _item(
                    shape, kind, lane, world.scheduler.now, text
                )
                self.items.append(span)

    def answered(self, client: SimClient, call: Call | Ask) -> None:
        error = call.error
        if error is None:
            self.note_call(call, "ok", f"{call.value!r:.{TEXT_MAX}} at index {call.index}")
        else:
            kind = "unknown" if error.applied == "maybe" else "failed"
            self.note_call(call, kind, f"{error.code}: {error!s:.{TEXT_MAX}}")

    def read(self, client: SimClient, ask: Ask) -> None:
        self.answered(client, ask)

    def lost(self, client: SimClient, call: Call) -> None:
        self.note_call(call, "unknown", "the client crashed")

    def note_call(self, call: Call | Ask, kind: str, answer: str) -> None:
        """Note a call that ends now."""
        args = ", ".join(f"{one!r:.40}" for one in call.args)
        how = f" [{call.consistency.value}]" if isinstance(call, Ask) else ""
        text = f"{call.target.name or 'cluster'}.{call.name}({args}){how} → {answer}"
        item = _item("call", kind, call.client.name, call.begun_at, text)
        self.items.append(item | {"to": self.world.scheduler.now})


def _item(shape: str, kind: str, lane: str, at_s: float, text: str) -> Item:
    return {"shape": shape, "kind": kind, "lane": lane, "from": at_s, "to": at_s, "text": text}


def _state_of_server(member: Member) -> tuple[str, str]:
    if not member.is_up:
        return "down", "down"
    raft = member.raft
    kind = {Role.LEADER: "leader", Role.FOLLOWER: "follower"}.get(raft.role, "candidate")
    text = f"term {raft.term} · {raft.role.value.replace('_', '-')}"
    if not any(member.node_id in voters for voters in raft.configuration.quorums):
        text += " · no vote"
    return ("paused", f"paused · {text}") if member.is_paused else (kind, text)


def _state_of_client(client: SimClient) -> tuple[str, str]:
    if not client.is_alive:
        return "down", "down"
    if client.is_paused:
        return "paused", "paused"
    held = [one for one in client.application.claims if one.state == "held"]
    if held:
        return "holds", " · ".join(f"{one.target.name}, token {one.token}" for one in held)
    state = client.core.state.value
    return (
        ("follower", f"session {client.session_id}")
        if state == "connected"
        else ("candidate", state)
    )


def _message(passage: Passage) -> Item:
    kind = "lost" if passage.is_lost else "message"
    item = _item("message", kind, passage.sender, passage.sent_at, show_frames(passage.data))
    return item | {"to": passage.ended_at, "receiver": passage.receiver}


def _marks(world: Simulation) -> Iterator[Item]:
    for at_s, what, *fields in world.trace.tail:
        if what in MARKS:
            yield _item("mark", MARKS[what], fields[0], at_s, in_words(what, fields[1:]))


def observe(options: Options) -> dict[str, Any]:
    """Run to the end or to a failure, and return the data for the picture."""
    world = (OneHost if options.one_host else Simulation)(options, onlookers=[Onlooker])
    onlooker, failed = world.checker(Onlooker), ""
    world.scheduler.after_event = onlooker.look
    world.trace.kept, world.network.passages = deque(), []
    try:
        world.judge()
    except Failure as failure:
        failed = str(failure).split("\n--- options")[0].removeprefix("Violation: ")
    onlooker.look()
    for client in world.clients.values():
        for call in client.application.pending:
            onlooker.note_call(call, "unknown", "no answer yet")
    items = [*onlooker.items, *_marks(world), *map(_message, world.network.passages)]
    for item in items:
        item["from"], item["to"] = round(item["from"], 6), round(item["to"], 6)
    return {
        "seed": options.seed,
        "options": options.describe(),
        "failure": failed,
        "digest": world.trace.digest(),
        "healedAt": options.duration_s,
        "endedAt": world.scheduler.now,
        "counts": world.trace.counts,
        "items": sorted(items, key=lambda item: item["from"]),
    }


def draw(options: Options, bug: str = "") -> str:
    """Return a page that shows the run, and needs no other file."""
    run = observe(options) | {"replay": options.replay(bug)}
    data = json.dumps(run, separators=(",", ":")).replace("<", "\\u003c")
    return PAGE.read_text(encoding="utf-8").replace("RUN_AS_JSON", data)
