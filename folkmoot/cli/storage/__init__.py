"""Commands for data directories and backups: `log`, `snapshot`, `recover` and `keyring`.

These modules handle arguments, prompts, output and requests to running servers. The work of saving,
restoring, recovering and checking a directory is in `folkmoot.server.offline`.

May import the other CLI subpackages.
"""
