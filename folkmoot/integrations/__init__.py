"""Adapters for frameworks, databases and other external systems.

Their libraries are optional, so this file imports no adapter.

May import any package except `cli` and `testing`.
"""
