"""Maps: `Map`, `SortedMap` and `CounterMap`, with their listings, watches and local views.

A `Map` proxy encodes a value and sends a command. Every server applies the command to its
`MapMachine`, which publishes an event to each session that watches the key. In the client, those
events feed watches and local views, and keep a listing of several pages at one revision. Other
primitives, such as sets and trees, build on `MapMachine` and the `Mapped` proxy.

Reading order:

* `map.py` states the guarantees, and `map_machine.py` implements the commands.
* `map_updates.py`, `map_ranges.py` and `map_settings.py` have the methods that `Map` inherits.
* `_map_compaction.py` explains which log entries a map needs in order to be restored.
* `map_listing.py` and `map_watch.py` read ranges of keys and decode events.
* `history_machine.py` and `map_replay.py` let a watch replay the changes that it missed.
* `views.py` has the local copies that `cached()` returns. A `view_follower.py` task keeps one
  current, with the states that `view_watch.py` yields and `view_copy.py` builds.

Within `primitives`, this package may import `base`, `watching` and `values`.
"""
