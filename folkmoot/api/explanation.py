"""The public path of the types that an `Explanation` contains."""

from folkmoot.client.explanation import Happening, LostSession, Report

__all__ = ["Happening", "LostSession", "Report"]
