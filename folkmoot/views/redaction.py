"""Hides secrets in messages that repeat what a user typed."""

from __future__ import annotations

import re

# Also matches an ID that was cut short or mistyped, but not a name such as "lease-7-production".
_LEASE_ID = re.compile(r"(lease-\d+-)(?:[0-9a-f]{8}\w*|\w{30,})", re.IGNORECASE)


def without_secrets(text: str) -> str:
    """Return the text with the secret part of each lease ID hidden."""
    return _LEASE_ID.sub(r"\1(hidden)", text)
