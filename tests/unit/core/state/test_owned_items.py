"""What a machine owns, and that those which are taken at their word supersede nothing else."""

from __future__ import annotations

from typing import Any

import pytest

from folkmoot.core.errors import UsageError
from folkmoot.core.state.machine import Machine, Registry
from folkmoot.core.state.resources.owned_items import OwnedItems
from folkmoot.primitives import BUILTIN_MACHINES
from tests.support.core import histories
from tests.support.core.histories import History

PROVEN = [kind for kind in BUILTIN_MACHINES if kind.is_proven]


def doubted(kind: type[Machine]) -> type[Machine]:
    """Derive a machine that is the same, and held to its word."""
    found: type[Machine] = type(f"Doubted{kind.__name__}", (kind,), {})
    assert not found.is_proven, "a derived class has to say it again"
    return found


@pytest.mark.slow
@pytest.mark.parametrize("kind", PROVEN, ids=[kind.type_name for kind in PROVEN])
@pytest.mark.rotating
def test_a_proven_machine_supersedes_only_what_it_owns(
    kind: type[Machine], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also on servers that were restored; and its answers are those that it gives unwatched."""
    monkeypatch.setattr(histories, "REGISTRY", Registry.of(map(doubted, BUILTIN_MACHINES)))
    restored = superseded = 0
    remove = OwnedItems.remove

    def counted(self: OwnedItems, index: int, ordinal: int) -> None:
        nonlocal superseded
        superseded += 1
        remove(self, index, ordinal)

    monkeypatch.setattr(OwnedItems, "remove", counted)
    for seed in range(36):
        history = History(seed)
        history.kinds = [kind.type_name]
        history.run(30)
        assert not [failed for then in history.thens for failed in then.applied.failed], seed
        restored += history.restored
    assert restored > 25
    assert superseded > 500


def test_the_account_of_items() -> None:
    owned = OwnedItems()
    owned.add(5, 1)
    owned.add(6, 3)
    owned.restore(7, [0])
    owned.restore(8, [1, 2])
    gone: list[Any] = [(5, 0), (6, 0), (6, 2), (7, 0), (8, 2), (8, 1), (6, 1)]
    never: list[Any] = [(4, 0), (5, 1), (6, 3), (6, -1), (8, 0), (True, 0), (5.0, 0), (5, False)]
    for index, ordinal in never:
        with pytest.raises(UsageError, match="owns no such item"):
            owned.remove(index, ordinal)
    owned.remove_all([index for index, _ in gone[:2]], gone[2:])
    assert not owned
    for index, ordinal in gone:
        with pytest.raises(UsageError, match="owns no such item"):
            owned.remove(index, ordinal)
