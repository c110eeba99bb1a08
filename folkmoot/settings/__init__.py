"""Loads configuration and creates certificates.

`config_sources.py` merges a file, the environment and flags into the classes of `core/config.py`,
which define the defaults and bounds. `certificates.py` creates a cluster's certificate authority
and issues certificates from it.

May import `client` and the layers below it.
"""
