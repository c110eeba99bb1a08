"""A block on trio knows whether its cancellation has reached it."""

from contextlib import suppress

import anyio
import pytest
import trio

from folkmoot.runtime.cancellation import trio_cancellation
from folkmoot.runtime.cancellation.block_scope import BlockScope


async def in_a_thread(block, _):
    await trio.to_thread.run_sync(trio.from_thread.run_sync, block.cancel)


async def swallowed(block, _):
    with suppress(trio.Cancelled):
        block.cancel()
        await trio.lowlevel.checkpoint()


async def swallowed_by_a_child(block, outer):
    with suppress(trio.Cancelled):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(swallowed, block, outer)


async def swallowed_before(block, outer):
    await swallowed(outer, None)
    block.cancel()


@pytest.mark.parametrize("is_readable", [True, False])
@pytest.mark.parametrize("body", [in_a_thread, swallowed, swallowed_by_a_child, swallowed_before])
def test_only_a_block_that_is_known_to_be_undisturbed_counts(body, is_readable, monkeypatch):
    if not is_readable:
        monkeypatch.setattr(trio_cancellation, "_reasons_delivered_to", lambda task: task.renamed)

    async def main():
        with trio.CancelScope() as outer:
            block = BlockScope(anyio.CancelScope())
            block.enter()
            await body(block, outer)
            found = block.may_have_been_interrupted
            block.leave(None, None, None)
        return found

    assert trio.run(main) != (body is in_a_thread and is_readable)
    assert not trio_cancellation._OBSERVERS
