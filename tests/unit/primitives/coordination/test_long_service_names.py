"""A generated name can exceed the key limit although its prefix does not."""

import anyio
import pytest

import folkmoot
from folkmoot.testing import simulate


@pytest.mark.slow
def test_an_instance_with_such_a_name_is_updated_and_registered_again():
    service = "s" * (folkmoot.LimitsConfig().key_bytes_max - 2)

    async def main(simulation):
        async def serve():
            async with folkmoot.open() as cluster:
                registry = cluster.registry("r")
                async with registry.register(service, "a:1") as me:
                    for number in range(2):
                        await me.set_metadata({"n": number})
                        found = await registry.instances(service)
                        assert found == [folkmoot.Instance("a:1", {"n": number})]
                        assert await registry._map.keys() == [me.name]
                        simulation.expire_session("server")
                        await anyio.sleep(30)
                        assert me.is_listed
                assert await registry.services() == []

        await simulation.start(serve, name="server")

    simulate(main, seed=1)
