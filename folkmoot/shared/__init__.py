"""`shared://PATH`: several processes use one data directory through a background server.

docs/internals/shared.md describes the protocol and its races.
"""
