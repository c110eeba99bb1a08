"""`access` and `token`: who may do what, how much of it, and who comes in without a certificate."""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import click

from folkmoot.cli.argument_types import NAME, Whole
from folkmoot.cli.exits import Absent, ExitCode
from folkmoot.cli.options import CliCommand, CliGroup, Options
from folkmoot.core.errors import UsageError
from folkmoot.core.state.policy import (
    ACTIONS,
    ALLOWS,
    CLIENT,
    DENIES,
    EVERYTHING,
    QUOTAS,
    Policy,
    Rule,
)

if TYPE_CHECKING:
    from folkmoot.cluster import Cluster

_OFF = "the rules are off, so every client may do everything: `folkmoot access on`"
_UNITS = {"k": 10**3, "m": 10**6, "g": 10**9}


def _identity(who: str) -> str:
    return who if "/" in who else CLIENT + who


def _who(context: click.Context, parameter: click.Parameter, who: str) -> str:
    return _identity(who)


def _what(context: click.Context, parameter: click.Parameter, what: str) -> str:
    if what == "*":
        return EVERYTHING
    name = what.rstrip("/*")
    if not name or "*" in what or name != what:
        hint = f"{name!r} covers all that is below it" if name and "*" not in name else "give one"
        raise click.BadParameter(f"{what!r} is neither '*' nor a whole name: {hint}.")
    return name


def _amount(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    if text is None or text == "none":
        return None if text is None else -1
    word = text.lower().removesuffix("b")
    digits, unit = (word[:-1], _UNITS[word[-1]]) if word[-1:] in _UNITS else (word, 1)
    if not digits.isdecimal():
        raise click.BadParameter(f"{text!r} is no amount: write 500, 10k, 64MB, or none.")
    return int(digits) * unit


WHO = click.argument("who", type=NAME, callback=_who)
WHAT = click.argument("what", type=NAME, callback=_what)
ACTION = click.Choice(ACTIONS)


class _Directory:
    """Asks the cluster's directory, each time within --timeout."""

    def __init__(self, cluster: Cluster, timeout_s: float) -> None:
        self._handle = cluster.client.directory
        self._timeout_s = timeout_s

    async def do(self, name: str, *args: object) -> Any:
        return await self._handle.command(name, *args, timeout=self._timeout_s)

    async def ask(self, name: str, *args: object) -> Any:
        answer, _ = await self._handle.query(name, *args, timeout=self._timeout_s)
        return answer

    async def policy(self) -> Policy:
        """Return the rules and the quotas."""
        found = await self.ask("show_policy")
        return Policy.of([found["on"], found["rules"], [], found["quotas"]])


def _run(options: Options, use: Callable[[_Directory], Awaitable[int | None]]) -> int:
    from folkmoot.cli.connect import with_cluster

    async def main(cluster: Cluster) -> int:
        return await use(_Directory(cluster, options.timeout)) or ExitCode.OK

    return with_cluster(options, main)


def _row(rule: Rule) -> dict[str, str]:
    effect = "allow" if rule.allows else "deny"
    return {"effect": effect, "who": rule.who, "what": rule.name or "*", "action": rule.action}


@click.group(cls=CliGroup)
def access() -> None:
    """Say who may do what, and how much of it.

    WHO is the name in a client's certificate or token, with a * at the end for several. WHAT is a
    resource's name, which covers all below it (orders covers orders/7), or '*'. An ACTION is read,
    publish, consume, write, lock, create, delete or admin.

    \b
      folkmoot access allow billing invoices write lock
      folkmoot access on
    """


def _set_rules(
    options: Options, who: str, what: str, actions: tuple[str, ...], allows: bool | None
) -> int:
    async def use(directory: _Directory) -> None:
        replaced = await directory.do("set_rules", who, what, sorted(set(actions)), allows)
        if allows is None and not replaced:
            raise Absent(f"there is no such rule for {who}: `folkmoot access ls` shows all")
        options.applied = "yes"
        policy = await directory.policy()
        rights = [one for one in ACTIONS if one in policy.by_rules(who).on(what)]
        text = f"{who} on {what or '*'}: {', '.join(rights) or 'nothing'}"
        options.out.show({"who": who, "what": what or "*", "rights": rights}, text)
        if not policy.is_on:
            options.notice(_OFF)

    return _run(options, use)


@access.command(cls=CliCommand)
@WHO
@WHAT
@click.argument("actions", type=ACTION, nargs=-1, required=True, metavar="ACTION...")
@click.pass_obj
def allow(options: Options, who: str, what: str, actions: tuple[str, ...]) -> int:
    """Let WHO do these actions to WHAT, and print the rights that it has there now."""
    return _set_rules(options, who, what, actions, allows=True)


@access.command(cls=CliCommand)
@WHO
@WHAT
@click.argument("actions", type=ACTION, nargs=-1, metavar="[ACTION]...")
@click.pass_obj
def deny(options: Options, who: str, what: str, actions: tuple[str, ...]) -> int:
    """Forbid WHO these actions, or all, on WHAT, whatever other rules allow.

    Sessions that use such a right end, with their watches and locks.
    """
    return _set_rules(options, who, what, actions or ACTIONS, allows=False)


@access.command(cls=CliCommand)
@WHO
@WHAT
@click.argument("actions", type=ACTION, nargs=-1, metavar="[ACTION]...")
@click.pass_obj
def remove(options: Options, who: str, what: str, actions: tuple[str, ...]) -> int:
    """Remove the rules for exactly this WHO and WHAT: those of these actions, or all."""
    return _set_rules(options, who, what, actions or ACTIONS, allows=None)


@access.command(cls=CliCommand)
@click.pass_obj
def on(options: Options) -> int:
    """Deny from now on what no rule allows. Who says so becomes an administrator."""

    async def use(directory: _Directory) -> None:
        you = (await directory.ask("show_policy"))["you"]
        if you and "admin" not in (await directory.policy()).by_rules(you).on(EVERYTHING):
            await directory.do("set_rules", you, EVERYTHING, ["admin"], True)
            options.applied = "maybe"
        await directory.do("enforce_rules", True)
        options.applied = "yes"
        options.out.show({"on": True, "you": you}, f"the rules are on; {you} is an administrator")

    return _run(options, use)


@access.command(cls=CliCommand)
@click.pass_obj
def off(options: Options) -> int:
    """Let every client do everything again. The rules are kept."""

    async def use(directory: _Directory) -> None:
        await directory.do("enforce_rules", False)
        options.applied = "yes"
        options.out.show({"on": False}, "the rules are off: every client may do everything")

    return _run(options, use)


@access.command(cls=CliCommand)
@click.pass_obj
def ls(options: Options) -> int:
    """List the rules: allow or deny, who, what, action. Behind them the quotas."""

    async def use(directory: _Directory) -> None:
        policy = await directory.policy()
        rows = [_row(rule) for rule in policy.rules]
        if options.json:
            options.out.show({"on": policy.is_on, "rules": rows, "quotas": policy.quotas})
            return
        for who, amounts in policy.quotas.items():
            for what, most in amounts.items():
                rows.append({"effect": "quota", "who": who, "what": what, "action": str(most)})
        columns = {"effect": "", "who": "who", "what": "what", "action": ""}
        options.out.table(rows, columns, empty="There are no rules yet.")
        if not policy.is_on:
            options.notice(_OFF)

    return _run(options, use)


@access.command("test", cls=CliCommand)
@WHO
@WHAT
@click.argument("action", type=ACTION, metavar="ACTION")
@click.pass_obj
def try_out(options: Options, who: str, what: str, action: str) -> int:
    """Say whether the rules let WHO do ACTION to WHAT, and which decides. Exits with 1 if not."""
    if not who.startswith(CLIENT):
        raise UsageError(f"{who} is no client: a server may ask for the status and join, no more")

    async def use(directory: _Directory) -> int:
        policy = await directory.policy()
        rights = policy.by_rules(who)
        is_allowed = action in rights.on(what)
        meaning = ALLOWS if is_allowed else DENIES
        rules = [one for one in rights.rules if one.allows is is_allowed and one.covers(what)]
        rows = [_row(one) for one in rules if action in meaning[one.action]]
        why = f"by `{' '.join(rows[0].values())}`" if rows else "as no rule allows it"
        found = {"allowed": is_allowed, "rules": rows, "on": policy.is_on}
        options.out.show(found, f"{'allowed' if is_allowed else 'denied'} {why}")
        if not policy.is_on:
            options.notice(_OFF)
        return ExitCode.OK if is_allowed else ExitCode.REFUSED

    return _run(options, use)


@access.command(cls=CliCommand)
@WHO
@click.option("--sessions", metavar="N", callback=_amount, help="Open at a time.")
@click.option("--resources", metavar="N", callback=_amount, help="That it has created.")
@click.option("--bytes", metavar="N", callback=_amount, help="In the resources that it writes to.")
@click.option("--watches", metavar="N", callback=_amount, help="At a time.")
@click.option("--rate", metavar="N", callback=_amount, help="Operations a second, on each server.")
@click.pass_obj
def quota(options: Options, /, who: str, **amounts: int | None) -> int:
    """Set limits for each client that WHO stands for, and show them beside what is used.

    N is like 500, 10k or 64MB; `none` takes a limit away. Quotas hold while the rules are off, too.
    """

    async def use(directory: _Directory) -> None:
        given = {what: most for what, most in amounts.items() if most is not None}
        if given:
            await directory.do("set_quota", who, given)
            options.applied = "yes"
        limits = (await directory.policy()).quota_of(who)
        used = {} if who.endswith("*") else await directory.ask("usage", who)
        rows = [{"what": one, "used": used.get(one), "quota": limits.get(one)} for one in QUOTAS]
        columns = {"what": who, "used": "used", "quota": "quota"}
        options.out.table(rows, columns, right=["used", "quota"])

    return _run(options, use)


@click.group(cls=CliGroup)
def token() -> None:
    """Let in clients that have no certificate: they show a token, over TLS."""


@token.command(cls=CliCommand)
@click.argument("name", type=NAME, callback=_who)
@click.option("--days", type=Whole(1, 3650), default=365, help="So long it lasts.  [default 365]")
@click.pass_obj
def issue(options: Options, name: str, days: int) -> int:
    """Print a new token for the client NAME. It cannot be shown again: the cluster gets its hash.

    That client needs it in FOLKMOOT_TLS_TOKEN, and a folder with the cluster's ca.crt.
    """
    from folkmoot.core.state.sessions import hash_secret
    from folkmoot.transport.credentials import credentials_in

    credentials = credentials_in(options.load().client.tls)
    if credentials is None:
        raise UsageError("tokens need TLS: name your own certificate in FOLKMOOT_TLS_DIRECTORY")
    secret = f"{credentials.cluster}:{secrets.token_hex(32)}"
    ends = datetime.now(UTC) + timedelta(days=days)  # noqa: TID251 - it ends by the time of day

    async def use(directory: _Directory) -> None:
        ends_at = int(ends.timestamp())
        number = await directory.do("add_token", name, hash_secret(secret.encode()), ends_at)
        options.applied = "yes"
        options.out.show({**_token_row(number, name, ends_at), "token": secret}, secret)

    return _run(options, use)


@token.command("ls", cls=CliCommand)
@click.pass_obj
def tokens(options: Options) -> int:
    """List the tokens: id, whose it is, when it ends."""

    async def use(directory: _Directory) -> None:
        rows = [_token_row(*one) for one in (await directory.ask("show_policy"))["tokens"]]
        options.out.table(rows, {"id": "id", "who": "who", "ends": "ends"}, empty="There are none.")

    return _run(options, use)


@token.command(cls=CliCommand)
@click.argument("which", type=NAME, metavar="NAME|ID")
@click.pass_obj
def revoke(options: Options, which: str) -> int:
    """End all tokens of the client NAME, or the one with that ID, and close their connections."""

    async def use(directory: _Directory) -> None:
        ids = [one[0] for one in (await directory.ask("show_policy"))["tokens"]]
        gone = await directory.do("revoke_tokens", which if which in ids else _identity(which))
        if not gone:
            raise Absent("there is no such token: `folkmoot token ls` shows names and ids")
        options.applied = "yes"
        options.out.show({"revoked": gone}, f"revoked {', '.join(gone)}")

    return _run(options, use)


def _token_row(number: str, who: str, ends_at: int) -> dict[str, str]:
    return {"id": number, "who": who, "ends": datetime.fromtimestamp(ends_at, UTC).isoformat()}
