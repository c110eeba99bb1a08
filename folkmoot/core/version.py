"""The single definition of this release's version.

Reading it from the installed package's metadata would take a tenth of a server's startup time.
"""

__version__ = "0.11.0"
