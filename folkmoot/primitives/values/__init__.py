"""Converts application values to bytes and back.

`Values` (`encoding.py`) applies a proxy's `Codec` and type. State machines treat the result as
opaque bytes. Stored bytes never name a class, so data cannot choose the code that decodes it.

Start with `encoding.py`. A declared `type=` is converted to plain data by `typed_values.py`, and
plain data to MessagePack by `plain_values.py`. `mixed_codecs.py` handles resources that hold both
JSON and MessagePack, and `comparisons.py` retries a transaction whose condition failed only because
an equal value was encoded differently. `stored_values.py` finds the codec of a resource's values.

This package imports no other package of `primitives`.
"""
