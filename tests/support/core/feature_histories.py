"""Random logs with transactions, leases, handovers, process sessions, quotas and feature levels.

This extends the generator in `histories.py`. The comparisons are in `differential.py`.
"""

from typing import Any

from folkmoot.core.protocol.batch import Group, Kind
from folkmoot.core.protocol.client_frames import DIRECTORY, hash_secret
from folkmoot.core.protocol.codec import pack
from folkmoot.core.protocol.confirmation import WILL_CONFIRM_BIT, WILL_CONFIRM_REQUESTS
from folkmoot.core.protocol.lease_scope import LEASE_LEVEL, LEASE_TTL_MIN_MS, LeaseScope
from folkmoot.core.protocol.levels import PROGRAM, PROGRAM_LEVEL
from folkmoot.core.protocol.lifetime import SILENCE_LEVEL
from folkmoot.core.state.leases.table import BOOT_TICK, Lease
from folkmoot.core.state.resources.directory import TOGETHER
from folkmoot.core.state.sessions.table import Session, encode_open, encode_process_exit
from tests.support.core.dry_run import would_commit
from tests.support.core.histories import REGISTRY, History
from tests.support.tables import TABLES

LEVELS = range(LEASE_LEVEL, PROGRAM_LEVEL + 1)
GRANTING = ["lock", "semaphore", "read_write_lock", "election", "schedule", "queue", "topic"]
"""The types with grants, which leases hold and handovers pass on. Each log favours one of them."""
USUAL, METERED = IDENTITIES = "client/usual", "client/metered"
"""Only `METERED` is given a bytes quota, which exempts it from `without_rejections.py`."""
QUOTAS = {"sessions": [1, 3], "leases": [1, 2], "resources": [2, 5], "watches": [0, 1]}
BYTES_QUOTAS = [1, 300, 10_000]
OFFER_SECRET = b"offer"

Reference = int | list[Any]
"""A resource's ID, or its [name, type, version, configuration]."""
Command = list[Any]
"""[resource, name, arguments], and optionally a fence or a lease scope."""


class FeatureHistory(History):
    """A random log of the built-in machines that starts at one of `LEVELS`, and may rise."""

    stray_id = 1 << 30  # a lower one could be a lease's, which never sends entries

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.level = LEVELS[seed % len(LEVELS)]
        self.kinds = [self.random.choice(GRANTING)] * 2 + self.random.sample(sorted(TABLES), 2)

    # -- entries other than commands

    def first_groups(self) -> list[Group]:
        return [self.configuration(), self.open_session(), self.open_session()]

    def group(self) -> Group:
        random, sessions = self.random, self.mux.sessions
        if len(sessions) < 2:
            return self.open_session()
        match random.randrange(60):
            case 0 if self.level < PROGRAM_LEVEL:
                self.level += 1
                return self.configuration()
            case 1 if sessions.witnessed:
                return encode_process_exit(random.choice(sorted(sessions.witnessed)))
            case 2:
                # The host's clock runs ahead of log time, as if the server had been down.
                return Group(Kind.TICK, 1, BOOT_TICK.pack(b"b" * 16, self.mux.index // 4))
            case number if number < 30:
                return self.commands(random.choice(list(sessions)).id)
        return super().group()

    def configuration(self) -> Group:
        """Return the entry that activates `level`. The machines' versions may rise with it."""
        versions = REGISTRY.levels if self.random.random() < 0.5 else self.mux.levels
        return Group(Kind.CONFIGURATION, 1, pack({"levels": {**versions, PROGRAM: self.level}}))

    def open_session(self) -> Group:
        """Draw a new session, which may last as long as its client's process."""
        random = self.random
        witness = random.choice([0, 1])
        return encode_open(
            random.randbytes(4),
            random.choice([30, 200]),
            "client",
            identity=METERED if random.random() < 0.2 else USUAL,
            witness=witness,
            times_out=bool(witness) and self.level >= SILENCE_LEVEL and random.random() < 0.2,
        )

    # -- commands

    def operations(self, session_id: int) -> list[Command]:
        session = self.mux.sessions.get(session_id)
        if session is None:
            return super().operations(session_id)
        commands = [self.single_command(session) for _ in range(self.random.randrange(1, 4))]
        if self.random.random() < 0.4:
            at = self.random.randrange(len(commands))
            commands[at : at + 1] = self.transaction(session)
        return commands

    def single_command(self, session: Session) -> Command:
        """Draw a command that is not part of a transaction."""
        match self.random.randrange(20):
            case 0 | 1 | 2 if session.awaited:
                return self.confirmation(session)
            case 3:
                return self.first_watch()
            case 4 | 5 | 6 | 7 | 8:
                return self.directory_command(session)
        return self.command(session, self.reference())

    def transaction(self, session: Session) -> list[Command]:
        """Draw a transaction and its marker. Its commands often share a resource.

        Most random commands have nothing to do, which rejects a transaction. A command therefore
        gets several draws, so that many transactions commit, or fail only at a late command.
        """
        random = self.random
        reference, commands = self.reference(), []
        for _ in range(random.randrange(1, 5)):
            for _ in range(random.choice([1, 8, 8])):
                command = self.command(session, reference)
                if would_commit(self.mux, session, [*commands, command]):
                    break
            commands.append(command)
            if random.random() < 0.5:
                reference = self.reference()
        return [[DIRECTORY, TOGETHER, [len(commands)]], *commands]

    def reference(self) -> Reference:
        """Draw an existing resource's ID, or the name of one that may not exist yet."""
        resources = sorted(self.mux.directory.resources)
        if resources and self.random.random() < 0.6:
            return self.random.choice(resources)
        return self.named_reference()

    def command(self, session: Session, reference: Reference) -> Command:
        """Draw a command for a resource. It may have a fence, or act for a lease."""
        random, resource = self.random, self.mux.directory.referred_to(reference)
        kind = reference[1] if isinstance(reference, list) else resource.type_name
        name, args = self.call(kind, resource and resource.machine)
        parameters = [
            parameter for parameter, _ in REGISTRY.machines[kind].commands[name].parameters
        ]
        has_request = "request" in parameters[: len(args)]
        fence = self.fence() if random.random() < 0.1 else None
        will_confirm = has_request and random.random() < 0.7
        if (leases := list(self.mux.sessions.leases)) and random.random() < 0.35:
            attempt = random.choice([1, 2]) if has_request else 0
            if will_confirm:
                attempt |= WILL_CONFIRM_BIT
            return [reference, name, args, scope(random.choice(leases), attempt, fence)]
        if will_confirm and session.witness:
            at = parameters.index("request")
            args = [*args[:at], WILL_CONFIRM_REQUESTS[args[at]], *args[at + 1 :]]
        return [reference, name, args, fence] if fence else [reference, name, args]

    def first_watch(self) -> Command:
        """Draw a subscription by name. From level 8, it may create a placeholder."""
        reference = self.named_reference()
        if "subscribe" not in REGISTRY.machines[reference[1]].commands:
            reference = ["any", "map", 1, {}]
        return [reference, "subscribe", ["prefix", ""]]

    def confirmation(self, session: Session) -> Command:
        """Draw the confirmation of a provisional claim that the session awaits."""
        resource_id, owner, request = self.random.choice(sorted(session.awaited))
        command = [DIRECTORY, "confirm_grant", [resource_id, request]]
        lease = self.mux.sessions.leases.by_number.get(owner)
        return command if lease is None else [*command, scope(lease)]

    def fence(self) -> list[int] | None:
        """Draw the resource ID and token of a grant that is held before this batch, if any is."""
        held = [
            [resource.id, token]
            for resource in self.mux.directory.resources.values()
            for token in self.numbers
            if resource.machine.holds_grant(token)
        ]
        return self.random.choice(held) if held else None

    def directory_command(self, session: Session) -> Command:
        """Draw a command of the directory, from those that the present state gives a purpose."""
        random = self.random
        commands = [
            *self.lease_commands(),
            *self.handover_commands(session),
            self.quota_command(),
        ]
        if resources := sorted(self.mux.directory.resources):
            chosen = random.choice(resources)
            commands += [
                ["close", [[chosen]]],
                [random.choice(["delete", "delete_unused"]), [chosen]],
            ]
        return [DIRECTORY, *random.choice(commands)]

    def lease_commands(self) -> list[list[Any]]:
        """Return choices for `directory_command`. Fewer leases make a new one more likely."""
        random, leases = self.random, list(self.mux.sessions.leases)
        ttl_ms = LEASE_TTL_MIN_MS * random.choice([1, 1, 3])
        commands = [["open_lease", [random.randbytes(32), ttl_ms, "label"]]] * (3 - len(leases))
        if leases:
            lease = random.choice(leases)
            commands.append(["renew_lease", [random.choice([None, ttl_ms])], scope(lease)])
            if random.random() < 0.5:
                commands += [["close_lease", [], scope(lease)], ["revoke_lease", [lease.id]]]
        return commands

    def handover_commands(self, session: Session) -> list[list[Any]]:
        """Return choices for `directory_command`: making an offer, or taking one."""
        within_ms = self.random.choice([5, 60])
        offers = [other.id for other in self.mux.sessions if other.heir and other is not session]
        return [
            ["offer", [hash_secret(OFFER_SECRET), within_ms, sorted(session.opened)]],
            *(["take_over", [offer, OFFER_SECRET, within_ms]] for offer in offers * 2),
        ]

    def quota_command(self) -> list[Any]:
        """Draw a change of a quota. Any but the bytes quota may be removed again, with -1."""
        random = self.random
        if random.random() < 0.3:
            return ["set_quota", [METERED, {"bytes": random.choice(BYTES_QUOTAS)}]]
        name = random.choice(sorted(QUOTAS))
        return ["set_quota", ["client/*", {name: random.choice([*QUOTAS[name], -1])}]]


def scope(lease: Lease, attempt: int = 0, fence: list[int] | None = None) -> list[Any]:
    """Return the field with which a command acts for a lease."""
    return list(LeaseScope(*(fence or [None, None]), lease.id, lease.secret_hash, attempt))
