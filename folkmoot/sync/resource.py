"""The path of the blocking `ResourceHandle` in pickles of release 0.9.3."""

from folkmoot.sync.generated import ResourceHandle

__all__ = ["ResourceHandle"]
