"""A client refuses arguments that a server would close the connection for."""

import math

import pytest

import folkmoot
from folkmoot.core.errors import UsageError


@pytest.mark.parametrize("arguments", [(math.nan,), ("key", math.nan), ([math.nan],)])
async def test_nan_as_an_argument_is_refused_and_the_session_keeps_its_locks(arguments):
    async with folkmoot.open("memory://") as cluster, cluster.lock("held").hold() as held:
        resource = cluster.map("m")._resource
        with pytest.raises(UsageError, match="NaN"):
            await resource.command("set", *arguments)
        with pytest.raises(UsageError, match="NaN"):
            await resource.query("get", *arguments)
        held.check()
