"""The option --allow-user, of the commands that listen on a port."""

import click

allow_user_option = click.option(
    "--allow-user",
    "allowed_users",
    multiple=True,
    metavar="NAME",
    help="Without TLS, admit this local user as well as your own and root. Repeatable.",
)
