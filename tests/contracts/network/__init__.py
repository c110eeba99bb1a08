"""Connections through DNS and load balancers."""
