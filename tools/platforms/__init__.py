"""Tests on macOS and Windows, and their stand-ins for Linux hosts."""
