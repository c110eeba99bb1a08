"""`Cluster.status()` has the fields that operators are told to watch."""

import folkmoot


async def test_the_status_describes_the_disk_and_the_event_loop():
    async with folkmoot.open("memory://") as cluster:
        status = await cluster.status()
    assert "free_bytes" in status["storage"]
    assert status["loop"]["longest_turn_ms"] >= 0
