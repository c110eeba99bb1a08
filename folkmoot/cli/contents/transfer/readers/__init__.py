"""Readers that turn an import file into keys and values, each with its line number.

`formats.py` chooses the reader, and `source.py` decodes the text. They do not use the cluster.
"""
