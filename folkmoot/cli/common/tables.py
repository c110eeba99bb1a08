"""Tables that fit a terminal. Imported where one is drawn, as rich is slow to load."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from rich.box import SIMPLE_HEAD
from rich.console import Console, ConsoleOptions, RenderResult
from rich.table import Table
from rich.text import Text

_WIDE = 10_000
"""A width in characters beyond that of any terminal, used to measure a table's natural width."""


class FittingTable:
    """A table that drops expendable columns if the terminal is too narrow.

    Cells that still do not fit are wrapped, never truncated. The layout is computed for each
    rendering, so it adapts when the window is resized.
    """

    def __init__(
        self,
        columns: Mapping[str, str],
        rows: Sequence[Mapping[str, str | Text]],
        *,
        right: Iterable[str] = (),
        expendable: Sequence[str] = (),
    ) -> None:
        """Create a table. `columns` maps each row key to its heading.

        `right` names the right-aligned columns. `expendable` names the columns that may be dropped,
        in the order in which to drop them.
        """
        self._columns = columns
        self._rows = rows
        self._right = frozenset(right)
        self._expendable = expendable

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        """Render the table, dropping expendable columns until it fits or none are left."""
        keys = list(self._columns)
        for least in self._expendable:
            wanted = console.measure(self._table(keys), options=options.update(width=_WIDE))
            if wanted.maximum <= options.max_width:
                break
            keys.remove(least)
        yield self._table(keys)

    def _table(self, keys: Collection[str]) -> Table:
        table = Table(box=SIMPLE_HEAD, show_edge=False, pad_edge=False, header_style="bold")
        for key in keys:
            table.add_column(
                self._columns[key],
                justify="right" if key in self._right else "left",
                overflow="fold",
            )
        for row in self._rows:
            table.add_row(*(_text(row[key]) for key in keys))
        return table


def _text(cell: str | Text) -> Text:
    return Text(cell) if isinstance(cell, str) else cell
