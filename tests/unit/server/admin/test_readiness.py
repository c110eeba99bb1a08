"""Readiness depends on the server's own disk, even when a read would succeed."""

import folkmoot
from folkmoot.admin import AdminApp
from folkmoot.server.storage.writer_thread import StorageWriter


async def test_a_server_whose_disk_hangs_is_not_ready(monkeypatch):
    async def status_code():
        sent = []

        async def send(message):
            sent.append(message)

        await AdminApp(node)({"type": "http", "method": "GET", "path": "/health/ready"}, None, send)
        return sent[0]["status"]

    async with folkmoot.Node() as node:
        assert await status_code() == 200
        monkeypatch.setattr(StorageWriter, "stalled_s", 4.0)
        assert await status_code() == 503
