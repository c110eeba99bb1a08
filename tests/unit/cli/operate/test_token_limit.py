"""Issuing a token when the table is full."""

import pytest

import folkmoot
from folkmoot.cli.operate.access import _add_token, _Directory
from folkmoot.core.state.access import policy_commands

EXPIRED, VALID = 1000, 1 << 35


async def test_only_expired_tokens_give_way(monkeypatch):
    monkeypatch.setattr(policy_commands, "ENTRIES_MAX", 2)
    async with folkmoot.open("memory://") as cluster:
        directory = _Directory(cluster, 30)

        async def issue(letter, ends_at):
            await _add_token(directory, "client/ci", letter * 32, ends_at)
            return sorted(one[2] for one in (await directory.ask("show_policy"))["tokens"])

        await issue(b"a", EXPIRED)
        assert await issue(b"b", VALID) == [EXPIRED, VALID]
        assert await issue(b"c", VALID) == [VALID, VALID]
        with pytest.raises(folkmoot.LimitExceeded, match="2 tokens"):
            await issue(b"d", VALID)
