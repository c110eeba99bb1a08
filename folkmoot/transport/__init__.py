"""Moves frames between processes: framing, encoding, TCP, TLS and in-memory links.

A `Transport` creates `Link` objects, which deliver frames in order to a `Receiver`. `link.py`
defines their contracts. Only `credentials.py` creates TLS contexts.

May import only the foundation: `core.config`, `core.errors`, `core.types` and `core.diagnostics`.
"""
