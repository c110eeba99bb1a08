"""The two JSON forms of a value: the default, and the lossless one that --tagged selects."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from folkmoot.cli.common.options import Options
    from folkmoot.cli.common.values import Type, TypedValues


def _keep(context: click.Context, parameter: click.Parameter, is_tagged: bool) -> None:
    if is_tagged and not context.resilient_parsing:
        context.obj.tagged = True


def _check_not_raw(context: click.Context, parameter: click.Parameter, raw: bool) -> bool:
    if raw and not context.resilient_parsing and context.obj.tagged:
        raise click.UsageError("--raw cannot be used with --tagged", context)
    return raw


tagged_option = click.option(
    "--tagged",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_keep,
    help='Use the lossless JSON of exports for values, such as {"$bytes": "AP8="}.',
)
raw_option = click.option(
    "--raw", is_flag=True, callback=_check_not_raw, help="Use the stored bytes, without a codec."
)


def input_type(options: Options, type_: Type | None) -> Type | None:
    """Return how to parse a typed value, given --type and --tagged."""
    if options.tagged and type_ not in (None, "json"):
        raise click.UsageError(f"--tagged reads JSON: omit --type {type_}")
    return "tagged" if options.tagged else type_


def reader(options: Options, values: TypedValues) -> Callable[[bytes | None], object]:
    """Return a function that prepares stored values for output, in the selected form."""
    from folkmoot.cli.common.output import Tagged
    from folkmoot.primitives.values.json_form import stored_to_form

    def read(data: bytes | None) -> object:
        if data is None:
            return None
        if options.tagged:
            return Tagged(stored_to_form(data, values.codec))
        if (document := values.document(data)) is not None:
            return Tagged(document)
        if not options.has_warned_of_form and (doubt := values.output_doubt(data)):
            options.has_warned_of_form = True
            options.notice(f"{doubt}: pass --tagged for an exact form")
        return values.read(data)

    return read


def shown(options: Options, value: object) -> object:
    """Like `reader`, for a value that is already decoded."""
    from folkmoot.cli.common.output import Tagged
    from folkmoot.primitives.values.json_form import to_form

    return Tagged(to_form(value)) if options.tagged else value
