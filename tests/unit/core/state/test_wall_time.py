"""Servers agree on wall-clock expiry across clock changes, compaction and restores."""

import pytest

from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.primitives.maps._expiry import EPOCH
from folkmoot.primitives.maps._map_compaction import SETS
from tests.support.core.histories import History

pytestmark = pytest.mark.slow

UNIX_MS = 1_800_000_000_000
TTL_POSITIONS = {**dict.fromkeys(SETS, 2), "set_many": 1, "touch": 1}


def tick(offset):
    return Group(Kind.TICK, 1, offset.to_bytes(8, signed=True))


class WallHistory(History):
    def group(self):
        offset = UNIX_MS + self.random.randrange(-40, 40)
        match self.random.randrange(12):
            case 0:
                return tick(offset)
            case 1:
                return Group(Kind.INITIALIZE, 1, (offset + self.time).to_bytes(16))
        return super().group()

    def call(self, type_name, machine=None):
        name, args = super().call(type_name, machine)
        if TTL_POSITIONS.get(name, 99) < len(args) and self.random.random() < 0.6:
            args[TTL_POSITIONS[name]] = EPOCH - UNIX_MS - self.time - self.random.randrange(-30, 90)
        return name, args

    def apply(self, groups):
        super().apply(groups)
        assert not self.mux.directory.broken
        for server in self.servers:
            for number, resource in self.mux.directory.resources.items():
                if resource.type_name == "registry":
                    restored = server.mux.directory.resources[number].machine
                    assert restored._fingerprints == resource.machine._fingerprints


@pytest.mark.parametrize("kind", ["map", "counter_map", "sorted_map", "registry"])
@pytest.mark.rotating
def test_restored_servers_agree(kind):
    history = WallHistory(1)
    history.kinds, history.mux.levels = [kind], {"": 3}
    history.run(200)
    assert history.restored


@pytest.mark.parametrize(("level", "offset"), [(2, 0), (3, UNIX_MS)])
def test_a_tick_sets_the_offset_from_level_3(level, offset):
    history = History(0)
    history.mux.levels = {"": level}
    history.apply([tick(UNIX_MS)])
    assert history.mux.unix_offset == offset
