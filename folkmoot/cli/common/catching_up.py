"""Progress bars for members that are receiving a snapshot.

A member that lags far behind receives a snapshot, and then the log entries after it (see
`docs/internals`). Either that member or the leader reports the progress.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from folkmoot.server.reports.members import share_of, words

if TYPE_CHECKING:
    from rich.console import RenderableType

    from folkmoot.server.reports.members import MemberView

BAR_WIDTH = 40


def bars(members: Sequence[MemberView]) -> list[RenderableType]:
    """A line with a bar for each member that gets a snapshot."""
    from rich.progress_bar import ProgressBar
    from rich.table import Table

    grid = Table.grid(padding=(0, 1))
    for member in members:
        if member.snapshot is not None:
            bar = ProgressBar(1.0, share_of(member.snapshot), width=BAR_WIDTH)
            grid.add_row(f"node {member.node_id}", bar, words(member.snapshot))
    return [grid] if grid.row_count else []
