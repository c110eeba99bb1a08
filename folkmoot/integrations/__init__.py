"""Adapters for frameworks, databases and other external systems.

Their libraries are optional, so this file imports no adapter. The rest of Folkmoot imports only
`opentelemetry.py`, on demand.

May import any package except `cli` and `testing`.
"""
