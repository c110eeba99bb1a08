"""A table is never cut short: a narrow terminal gets fewer columns."""

import io

import pytest
from rich.console import Console, RenderableType

from folkmoot.cli.common.tables import FittingTable
from folkmoot.cli.operate.status import render
from tests.support.cli.fakes import answer, view


def drawn(what: RenderableType, width: int) -> list[str]:
    file = io.StringIO()
    Console(file=file, width=width).print(what)
    return file.getvalue().splitlines()


def status(width: int, *, trouble: str = "") -> str:
    found = view(answer(1, "leader", 2), answer(2, "follower", 2), trouble=trouble)
    lines = drawn(render(found), width)
    assert max(map(len, lines)) <= width
    return "\n".join(lines)


@pytest.mark.parametrize("width", [100, 80, 60, 40])
def test_roles_are_whole_at_any_width(width: int) -> None:
    text = status(width, trouble="c:3: refused")
    assert "…" not in text
    assert "follower" in text
    assert "refused" in text


def test_the_wider_the_more_columns() -> None:
    assert "applied" in status(150)
    assert "applied" not in status(70)
    assert "clients at" in status(70)


def test_a_required_column_is_wrapped_to_fit_the_terminal() -> None:
    table = FittingTable({"name": "name"}, [{"name": "abcdefghij" * 3}])
    assert "".join(line.strip() for line in drawn(table, 20)[2:]) == "abcdefghij" * 3
