"""Grants for threads."""
