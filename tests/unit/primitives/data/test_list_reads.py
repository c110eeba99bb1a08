"""`List.get()` transfers one value, wherever it is."""

import pytest

from folkmoot.primitives.data.list import List


@pytest.mark.parametrize("is_release_0_9", [False, True])
@pytest.mark.parametrize("length", [0, 1, 4])
async def test_get_reads_only_its_value(cluster, monkeypatch, length, is_release_0_9):
    items, values, read, counts = cluster.list("items"), list("abcd"[:length]), List._read, []

    async def counting_read(self, query, start, stop):
        if is_release_0_9:
            start, stop = max(0, start), max(0, stop)
        answer = await read(self, query, start, stop)
        counts.append(len(answer[0][0]))
        return answer

    await items.extend(values)
    monkeypatch.setattr(List, "_read", counting_read)
    found = [await items.get(at) for at in range(-length - 2, length + 2)]
    assert found == [None, None, *values, *values, None, None]
    assert max(counts) == (length if is_release_0_9 else min(1, length))
