"""The version of this release: the one place where it stands.

Not asked of the installed package's metadata, as that takes a tenth of a server's start.
"""

__version__ = "0.8.0.dev0"
