"""A network that splits the events of a transaction."""

import asyncio

from folkmoot.client.connections import Connection


def separate_frames(monkeypatch):
    """Deliver each command's events at a different time, as TCP does with large values."""
    receive, due = Connection.on_frames, {}

    def trickle(connection, link, frames):
        loop = asyncio.get_running_loop()
        for frame in frames:
            due[connection] = max(due.get(connection, 0), loop.time()) + 0.001
            loop.call_at(due[connection], receive, connection, link, [frame])

    monkeypatch.setattr("folkmoot.core.replica.serving.session_delivery.FRAME_BYTES", 1)
    monkeypatch.setattr(Connection, "on_frames", trickle)
