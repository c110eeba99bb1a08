"""Event loop detection."""

import asyncio

import pytest
import trio

from folkmoot.runtime.backend import running_backend, running_task


@pytest.mark.parametrize("missing", ["lowlevel.in_trio_task", "lowlevel"])
def test_asyncio_with_an_old_or_partly_imported_trio(monkeypatch, missing):
    async def main():
        assert running_backend() == "asyncio"
        assert running_task() is asyncio.current_task()

    monkeypatch.delattr(f"{trio.__name__}.{missing}")
    asyncio.run(main())
