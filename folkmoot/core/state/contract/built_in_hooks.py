"""The members of `Machine` that only the server and the built-in machines use.

Pure: no I/O, no clock, no randomness.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, ClassVar, Self

from folkmoot.core.state.contract.contexts import Context
from folkmoot.core.state.contract.signature import Rule


class BuiltInHooks:
    """The private base of `Machine`. Its members can change in any release.

    Custom machines inherit the defaults, so the server need not tell the two kinds apart. Each name
    starts with `folkmoot_`, so that it cannot clash with one in a subclass.
    """

    folkmoot_actions: ClassVar[Mapping[str, str]] = {}
    """The right that each operation needs, by name."""
    folkmoot_settings: ClassVar[Mapping[str, Rule]] = {}
    """The rules of `settings`, available even if a subclass uses that name for something else."""
    folkmoot_setting_levels: ClassVar[Mapping[str, int]] = {}
    """The feature level of each setting that needs one. Commands use `needs_level` instead."""
    folkmoot_shadowed: ClassVar[Mapping[str, Any]] = {}
    """The optional hooks whose names this class uses for something else, such as a command.

    Each name maps to the default implementation in `Machine`, which the server calls instead.
    """
    folkmoot_shapes: ClassVar[Mapping[str, Sequence[Any]]] = {}
    """The signatures of the commands and settings, which servers exchange when they connect."""
    folkmoot_is_configured: bool = False
    """Whether `folkmoot_config()` has replaced the settings that the resource was created with."""
    folkmoot_is_pinned: bool = False
    """Whether an operator has changed a limit, which would be lost if the resource were removed."""
    folkmoot_limited: ClassVar[Collection[str]] = ()
    """The commands that limits apply to, and that carry them (resources/arguments.py)."""
    folkmoot_has_one_limit: ClassVar[bool] = False
    """Whether the settings form one limit, so that an omitted one returns to its default."""

    def folkmoot_config(self) -> dict[str, Any]:
        """Return the settings in effect, if they can change."""
        return {}

    def folkmoot_bind(self, context: Context, config: Mapping[str, Any]) -> None:
        """Use other settings for the following commands.

        Args:
            context: The context of the command that carries them, which has not run yet.
            config: All settings, in the form of `folkmoot_config()`.
        """
        raise NotImplementedError(f"{type(self).__name__}.folkmoot_bind")

    def folkmoot_declined(self, arguments: Mapping[str, Any], level: int) -> Collection[str]:
        """Return the retention settings that are not set, and that these arguments may not set.

        Args:
            arguments: The arguments that a command carries.
            level: The cluster's feature level.
        """
        return ()

    @property
    def folkmoot_was_configured(self) -> bool:
        """Whether an operator has set any setting."""
        return self.folkmoot_is_configured or self.folkmoot_is_pinned

    @property
    def folkmoot_has_large_record(self) -> bool:
        """Whether `remainder()` has megabytes of byte strings."""
        return False

    @property
    def folkmoot_is_delayed(self) -> bool:
        """Whether a `lock_delay` is running."""
        return False

    def folkmoot_token_before(self, index: int) -> int:
        """Return the last fencing token of an earlier entry.

        Args:
            index: The index of the current log entry, in which the machine has failed.
        """
        return 0

    def folkmoot_created(self, index: int) -> None:
        """Note the creation of a configured or adopted resource.

        Args:
            index: The log index that creates it.
        """

    def folkmoot_share_watches(self, placeholder: Self) -> None:
        """Use another machine's watches, without changing them.

        Args:
            placeholder: The machine without settings that this new one may replace.
        """

    def folkmoot_adopted(self, context: Context) -> None:
        """Tell the shared watches what the settings changed.

        Args:
            context: The context of the command that brought the settings, which has run.
        """

    def folkmoot_restored(self, index: int) -> None:
        """Note that the cluster starts from a backup. Only configured resources hear it.

        Args:
            index: The first log index of the new cluster.
        """

    def folkmoot_report_watches(self, changed: Callable[[int], None]) -> None:
        """Report later changes to the watches that quotas count.

        Args:
            changed: To be called with the ID of each session whose count changes.
        """

    def folkmoot_drop_claim(self, context: Context, session: int, request: int) -> None:
        """End a claim whose caller went away before receiving it.

        Args:
            context: The context of the current log entry.
            session: The session or lease that owns the claim.
            request: The request number that the client chose.
        """

    def folkmoot_session_silent(self, context: Context, session: int) -> None:
        """End what a silent session must not keep.

        Args:
            context: The context of the current log entry.
            session: A session that was passed to `context.folkmoot_watch_silence()`.
        """
