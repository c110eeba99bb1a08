"""What an operator is told of sessions, and of what they own."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.core.replica.admin import session_requests as session_listing
from tests.support.replica.links import ADD, Client, served


def test_sessions_are_listed_with_what_they_own_as_far_as_the_answer_has_room(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = served()
    holder, idle = Client(world), Client(world)
    locks = [[[name, "lock", 1, {}], "acquire", [n, 0]] for n, name in enumerate("ab", 1)]
    holder.send(holder.commands(ADD, *locks))
    world.until(lambda: holder.answered == 3)
    replica = world[1].replica
    rows = [
        (row["session_id"], row["open_resources"])
        for row in replica.session_requests.sessions(world.now)
    ]
    assert rows == [(holder.session_id, 3), (idle.session_id, 0)]

    def owned(after: int = 0, search: str = "hand") -> list[tuple[list[str], bool]]:
        found: list[Any] = replica.session_requests.owners(world.now, after, search, 10)
        return [([one["name"] for one in row["owns"]], row["is_cut"]) for row in found]

    assert owned() == [(["a", "b"], False), ([], False)]
    assert (owned(after=holder.session_id), owned(search="nobody")) == ([([], False)], [])
    monkeypatch.setattr(session_listing, "LISTED_MAX", 2)
    assert owned() == [(["a"], True), ([], False)]
