"""`shared://PATH`: several processes use one data directory through a background server.

A client's `Attachment` keeps a server running, and starts one through `Launcher` if necessary.
`Host` serves the directory's sockets. File locks (`Layout`) allow one server per directory.
docs/internals/shared.md describes the protocol and its races.

May import `server` and the layers below it. A client must not load the server, so the modules that
clients use import it only inside functions.
"""
