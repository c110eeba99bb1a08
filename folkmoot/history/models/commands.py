"""The commands that each model knows: each has a rule, or leaves the modelled state unchanged.

Pure: no I/O, no clock, no randomness.

A model that skipped any other command would miss its effect, and blame a correct cluster.
"""

from folkmoot.core.errors import UsageError
from folkmoot.history.calls import DELETED, FENCED, Resource

_WATCH = {"subscribe", "unsubscribe"}
_SETTINGS = {"folkmoot_configure", "folkmoot_reset_settings"}
_COMPUTING = {"folkmoot_compute", "folkmoot_stop_waiting", "folkmoot_end_computing"}
_GRANT = _WATCH | {"withdraw", "release", "extend", "folkmoot_add_ttl"}
_NUMBER = _WATCH | _SETTINGS | {"add", "set", "compare_and_set", "wait_for", "withdraw"}
_KEYS = _WATCH | {
    *("set", "get_and_set", "create", "replace", "set_many", "touch", "check"),
    *("delete", "pop", "delete_prefix", "clear"),
}
_MAP = _KEYS | {"folkmoot_touch_if", "folkmoot_delete_if", "folkmoot_delete_many"}
_GROUP = _KEYS | {"join", "leave", "send", "folkmoot_leave_if_silent"}

COMMANDS = {
    "barrier": _WATCH | {"wait", "withdraw", "abort", "reset"},
    "counter": _NUMBER,
    "counter_map": _MAP | {"add", "folkmoot_add_expiring", "folkmoot_add_ensuring_expiry"},
    "double_barrier": _WATCH | {"enter", "leave", "withdraw", "abandon"},
    "election": _GRANT | {"campaign", "proclaim", "resign", "evict", "promote", "transfer"},
    "group": _GROUP,
    "id_generator": _NUMBER,
    "latch": _WATCH | {"count_down", "wait", "withdraw", "reset"},
    "list": _WATCH | {"insert", "set", "pop", "remove", "clear"},
    "lock": _GRANT
    | _SETTINGS
    | {"acquire", "break_lock", "folkmoot_abandon", "folkmoot_end_delay"},
    "map": _MAP | _SETTINGS | _COMPUTING | {"folkmoot_store"},
    "multi_map": _KEYS,
    "queue": {
        *("put", "take", "withdraw", "ack", "nack", "retry", "discard", "discard_dead"),
        *("revoke", "limit", *_SETTINGS, "folkmoot_take", "folkmoot_put"),
        *("folkmoot_pause", "folkmoot_put_keeping", "folkmoot_ack"),
        *("folkmoot_wait_for_job", "folkmoot_join", "folkmoot_stop_waiting"),
    },
    "rate_limiter": {
        *("acquire", "enqueue", "withdraw", "refund", *_SETTINGS),
        *("folkmoot_acquire", "folkmoot_enqueue", "folkmoot_refund"),
    },
    "read_write_lock": _GRANT | {"acquire", "downgrade", "evict"},
    "registry": _GROUP,
    "schedule": _GRANT
    | {
        *("fire", "folkmoot_fire", "begin", "forget", "folkmoot_enrol", "folkmoot_pause"),
        *("folkmoot_request", "folkmoot_fire_requested", "folkmoot_begin", "folkmoot_fail"),
    },
    "semaphore": _GRANT | _SETTINGS | {"acquire", "drain", "keep", "evict", "resize"},
    "set": _KEYS,
    "sorted_map": _MAP | _SETTINGS | _COMPUTING | {"folkmoot_store", "pop_end"},
    "topic": {
        *("publish", "consume", "resume", "acknowledge", "withdraw", "delete_cursor"),
        *_SETTINGS,
        *_WATCH,
    },
    "tree": _KEYS | {"grow", "cut", "cut_leaf"},
    "value": _KEYS | {"folkmoot_delete_if", "folkmoot_touch_if"},
}


def check_commands(resource: Resource) -> None:
    """Raise UsageError if a command that the model does not know may have been applied."""
    known = COMMANDS[resource.type_name] | {DELETED, FENCED}
    for call in resource.calls:
        if not (call.is_read or call.error or call.name in known):
            raise UsageError(
                f"{call.place}: {resource.type_name} {resource.name!r} has the unknown command "
                f"{call.name!r}: check the history with the release that recorded it"
            )
