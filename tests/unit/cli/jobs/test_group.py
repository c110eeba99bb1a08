"""`folkmoot group`."""

import json

from tests.contracts.grants.runtimes import Threads, drive


def test_group_lists_its_members_or_the_owners_of_its_shards(shell, application):
    assert shell("group g --shards") == ""
    with (
        application.group("g").join(7, name="w1") as me,
        me.own(["a", "b/c"], lambda shard, term: None) as ownership,
    ):
        assert drive(Threads().until(lambda: len(ownership.owned) == 2))
        assert shell("group g") == "w1\t7"
        rows = [line.split("\t") for line in shell("group g --shards").splitlines()]
        assert [row[:2] for row in rows] == [["a", "w1"], ["b/c", "w1"]]
        first = json.loads(shell("--json group g --shards"))[0]
        assert first["token"] == application.election("g/shards/a").leader().token
