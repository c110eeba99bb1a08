"""Code that commands share: options, connections, output and exit codes.

Commands raise errors instead of printing them. `exits.py` chooses the exit code and `report.py`
prints the message, so that `--json` applies to every failure.

Imports no other CLI subpackage, except that `data_options.py` uses the adapters in `contents`.
"""
