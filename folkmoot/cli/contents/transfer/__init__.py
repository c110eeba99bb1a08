"""`export` and `import`: copy data between a cluster and a file.

Start with `commands.py`. `export_format.py` has the records of an export file, which `export.py`
writes. `importing.py` reads a file into `spool.py`, checks it against the cluster, and writes it.
"""
