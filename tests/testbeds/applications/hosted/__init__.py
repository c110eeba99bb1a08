"""A Django project that follows docs/guide/jobs.md, with an entry point for each kind of host."""

CONCURRENCY = 2
