"""Seeded sequences of the manual's procedures, on real processes."""
