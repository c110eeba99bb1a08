"""How a program's `ClientConfig` relates to the `FOLKMOOT_*` variables.

`open(config=...)` uses that object alone, so it hides the variables of all settings that the
program left at their defaults. `ClientConfig.from_environment` combines the two.
"""

from __future__ import annotations

import os
from contextlib import suppress

import attrs

from folkmoot.core.config import ClientConfig
from folkmoot.core.errors import ConfigError
from folkmoot.runtime import loggers
from folkmoot.settings.config_sources import SETTINGS, Setting, client_from_environment, from_text

_TLS = (SETTINGS["tls.directory"], SETTINGS["tls.token"], SETTINGS["tls.token_file"])
_CLIENT = tuple(one for one in SETTINGS.values() if one.owner is ClientConfig)

_known: set[str] = set()
"""Hidden variables that this process has reported, or overrides on purpose."""


def combined(settings: dict[str, object]) -> ClientConfig:
    """Return the settings of the environment, with `settings` taking precedence."""
    config = attrs.evolve(client_from_environment(os.environ), **settings)  # type: ignore[arg-type]
    _known.update(hidden_variables(config, uses_tls=True))
    return config


def hidden_variables(config: ClientConfig, *, uses_tls: bool) -> list[str]:
    """Return the variables that would change a setting that is at its default in `config`."""
    settings = _CLIENT + _TLS if uses_tls else _CLIENT
    return [one.env for one in settings if _is_hidden(one, config)]


def warn_once(variables: list[str]) -> None:
    """Warn about hidden variables, except those already reported or deliberately overridden."""
    if new := [name for name in variables if name not in _known]:
        _known.update(new)
        loggers.general.warning("%s", explanation(new), extra={"folkmoot_event": "hidden_variable"})


def explanation(variables: list[str]) -> str:
    """Return the warning about ignored variables. It omits their values, which may be secret."""
    return (
        f"config= hides {', '.join(variables)}, which the environment sets: replace "
        "ClientConfig(...) with ClientConfig.from_environment(...)"
    )


def _is_hidden(setting: Setting, config: ClientConfig) -> bool:
    text = os.environ.get(setting.env)
    owner = config if setting.owner is ClientConfig else config.tls
    if not text or getattr(owner, setting.field.name) != setting.default:
        return False
    with suppress(ConfigError):  # a variable with an invalid value also counts as hidden
        return from_text(setting, text, setting.env) != setting.default
    return True
