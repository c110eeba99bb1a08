"""The Raft log on disk: a sequence of segment files, of which only the last is appended to.

Each batch of entries becomes one checksummed record. Start with `segment.py`, which defines the
format and `Segment`. `SegmentedLog` (`segmented_log.py`) appends records, starts new segments,
truncates the log's end and trims its start. `LogStore` calls it, after `../recovery.py` has
verified the segments.

`tail_marker.py` records that entries may have been acknowledged before they were synced.
`past_log.py` reads the compacted log that the rescue folder keeps.

May import `server.storage`, and what that package may import.
"""
