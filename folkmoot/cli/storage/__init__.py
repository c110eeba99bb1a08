"""Commands for data directories and backups: `log`, `snapshot`, `recover` and `keyring`.

`StoppedMember` (`offline.py`) opens a stopped member's directory as its server would, without
changing it.

May import the other CLI subpackages.
"""
