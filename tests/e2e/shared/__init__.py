"""Tests of `shared://`, with real processes."""
