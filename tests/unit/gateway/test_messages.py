"""Errors give advice that an HTTP caller can follow."""

import pytest

pytestmark = pytest.mark.real_time


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("line", "body", "status", "expected"),
    [
        ("POST queues/q/take", ..., 409, "queue 'q' has no item ready"),
        ("PUT values/v?fence=41", 1, 400, "'41': expected a grant's `fence` field"),
        ("PUT values/v?fence=null", 1, 400, "'null': expected a grant's `fence` field"),
        ("PUT values/raw?codec=bytes", "a", 400, '{"$bytes":'),
        ("PUT values/v", 10**20, 400, '{"$float":'),
        ("PUT values/v?codec=json", {"$bytes": "AA=="}, 400, "codec=msgpack"),
        ("PUT maps/m/keys/", 1, 400, "the key is empty"),
        ("DELETE maps/m/keys/", ..., 400, "the key is empty"),
        ("GET maps/m?cursor=null", ..., 400, "a page's `next`"),
        ("GET maps/m?cursor=é", ..., 400, "a page's `next`"),
    ],
)
async def test_error_says_what_to_do(api, line, body, status, expected):
    response = await api.do(line, body)
    assert response.status_code == status
    detail = response.json()["detail"]
    assert expected in detail
    assert not any(text in detail for text in ("type=", 'codec="', ", key:", "[0-9]"))
