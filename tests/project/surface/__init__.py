"""The public surface, and programs written against earlier releases."""
