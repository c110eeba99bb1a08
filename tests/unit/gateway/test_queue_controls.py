"""Unique and expiring items, and pauses, through HTTP."""

import pytest

from tests.support.polling import until

pytestmark = pytest.mark.real_time


async def test_unique_expiring_and_paused(api):
    async def after_expiry():
        return (state := await api.ok("GET queues/q"))["expired"] and state

    assert await api.ok("POST queues/q/pause") == {"changed": True}
    first = await api.ok("POST queues/q/items?unique=u", "a")
    assert await api.ok("POST queues/q/items?unique=u", "b") == first
    await api.ok("POST queues/q/items?expires=0.01", "late")
    assert (await api.do("POST queues/q/take")).status_code == 409
    state = await until(after_expiry)
    assert (state["paused"], state["ready"]) == (True, 1)
    assert await api.ok("POST queues/q/resume") == {"changed": True}
    assert (await api.ok("POST queues/q/take"))["value"] == "a"
