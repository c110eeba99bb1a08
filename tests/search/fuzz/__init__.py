"""Whole conversations of wrong and right clients with real replicas, from one seed."""
