"""Histories: record what clients were told, and check that one correct server could have said it.

    recorder.py   a client appends its calls and their answers to a file
    reading.py    files -> the calls of each resource
    models/       calls -> operations on a small sequential model of the primitive
    search.py     looks for an order of those operations that the model allows
    checking.py   all of that together -> a report
    picture.py    draws the place where no order is possible

docs/testing.md has the file format, and what each model checks.
"""
