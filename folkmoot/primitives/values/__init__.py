"""Converts application values to bytes and back.

`Values` (`encoding.py`) applies a proxy's `Codec` and type. State machines treat the result as
opaque bytes. Stored bytes never name a class, so data cannot choose the code that decodes it.

Imports no other package of `primitives`.
"""
