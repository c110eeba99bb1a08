"""Records clients' calls, and checks that the results are linearizable.

    recorder.py   appends a client's calls and results to a file
    reading.py    loads the files into a `History`
    models/       converts calls to operations on a sequential model
    search.py     searches for an order of operations that the model allows
    checking.py   runs these steps and returns a `Report`
    picture.py    draws a violation

docs/internals/history.md has the file format, and what each model checks.

May import `client` and the layers below it, but not the primitives that it checks.
"""
