"""A custom state machine that keeps its items in log entries, and a randomized test of it.

Run it with `python examples/presence.py`. It follows the rules under "Entry retention" in
docs/custom-primitives-advanced.md.
"""

import folkmoot
from folkmoot.testing import check_machine


class Presence(folkmoot.Machine):
    """Maps names to addresses that expire unless they are renewed."""

    type_name = "example.presence"
    retention = folkmoot.Retention.ENTRIES

    def __init__(self, config):
        super().__init__(config)
        self.addresses = {}  # name -> address, and the entry that owns it
        self.leases = {}  # name -> expiry time, and the entry and ordinal that own it

    @folkmoot.command
    def announce(self, context: folkmoot.Context, name: str, address: str, lease_ms: int) -> int:
        """Add or replace a name. The log entry owns the address (item 0) and lease (item 1)."""
        context.accept()
        self._drop(context, name)
        context.retain(2)
        self.addresses[name] = (address, context.index)
        self._lease(context, name, lease_ms, 1)
        return context.index

    @folkmoot.command
    def beat(self, context: folkmoot.Context, name: str, lease_ms: int) -> bool:
        """Renew a lease, or return False if it has ended. The log entry owns it as item 0."""
        if name not in self.addresses:
            return False
        context.accept()
        context.retain()
        context.supersede(*self.leases[name][1:])
        self._lease(context, name, lease_ms, 0)
        return True

    @folkmoot.command
    @folkmoot.frees
    def leave(self, context: folkmoot.Context, name: str) -> bool:
        if name not in self.addresses:
            return False
        context.accept()
        return self._drop(context, name)

    @folkmoot.query
    def address(self, context: folkmoot.QueryContext, name: str) -> str | None:
        return self.addresses.get(name, (None,))[0]

    def on_deadline(self, context, key):
        self._drop(context, key)

    def idle(self):
        return not self.addresses

    def snapshot(self):
        return [
            [name, *self.addresses[name], *self.leases[name]] for name in sorted(self.addresses)
        ]

    def restore_item(self, context, name, args, ordinals):
        for ordinal in ordinals:
            if name == "announce" and ordinal == 0:
                self.addresses[args[0]] = (args[1], context.index)
            else:
                self._lease(context, args[0], args[-1], ordinal)

    def _lease(self, context, name, lease_ms, ordinal):
        self.leases[name] = (context.time + lease_ms, context.index, ordinal)
        context.set_deadline(name, context.time + lease_ms)

    def _drop(self, context, name):
        if name not in self.addresses:
            return False
        context.supersede(self.addresses.pop(name)[1])
        context.supersede(*self.leases.pop(name)[1:])
        context.clear_deadline(name)
        return True


def operations(random, number):
    name, lease_ms = random.choice("abc"), random.randrange(1, 50)
    return [
        ("announce", [name, f"10.0.0.{lease_ms}", lease_ms]),
        ("beat", [name, lease_ms]),
        ("leave", [name]),
    ]


if __name__ == "__main__":
    check_machine(Presence, operations, steps=2000)
    print("the restored copies match")
