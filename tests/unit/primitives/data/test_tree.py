"""What only the tree promises: a node is made together with its parents."""

import anyio
import pytest

import folkmoot


async def test_a_parent_that_is_deleted_meanwhile_is_made_again(cluster) -> None:
    """Found by `make faults`: create(parents=True) told its caller to make the parent first."""
    tree, path = cluster.tree("t"), "/a" * 20
    async with tree.watch() as changes, anyio.create_task_group() as tasks:
        tasks.start_soon(lambda: tree.create(path, 1, parents=True))
        await anext(changes)
        assert 0 < await tree.delete("/a", recursive=True) < 20
    assert await tree.get(path) == 1


async def test_an_owned_parent_is_refused_and_not_tried_again(cluster) -> None:
    await cluster.tree("t").create("/a", 0, owned=True)
    with pytest.raises(folkmoot.ConditionFailed, match="cannot have children"):
        await cluster.tree("t").create("/a/b/c", 1, parents=True)
