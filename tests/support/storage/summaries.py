"""Comparing the summaries of items files that a store keeps with those that it reads back."""

import math

import attrs


def summaries(items_files):
    """Return every field that is stored. A store does not record when a file's items died."""
    for one in items_files:
        assert one.live_bytes == one.total_bytes or one.clean_index < math.inf
    return [attrs.astuple(attrs.evolve(one, clean_index=0)) for one in items_files]
