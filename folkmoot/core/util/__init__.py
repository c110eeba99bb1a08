"""General data structures and helpers. The modules can be read in any order.

Three of them keep operations on millions of keys from pausing a server's loop: `sorted_keys` orders
keys in small buckets, `sharded_dict` avoids resizing one large table, and `disposal` frees large
collections in steps.

`parsing` reads durations, sizes and booleans. `recent` keeps totals over a sliding window, and
`immutability` checks whether a value can be shared.

Nothing here depends on clusters, sessions or the log. The only import from the rest of Folkmoot is
`core.lazy_attrs`.
"""
