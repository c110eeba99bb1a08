"""The handlers under /v1, by primitive. Their docstrings appear in the OpenAPI document.

May import `gateway` and the public API.
"""
