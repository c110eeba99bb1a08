"""Lets `ClientConfig.from_environment` call a parser that is in a higher layer.

The parser in `settings/` is built from the configuration classes, so they cannot import it.
`folkmoot/__init__.py`, which runs before any other module, supplies it here.
"""

from collections.abc import Callable
from typing import Any

read_client_config: Callable[[dict[str, object]], Any]
"""Returns the environment's `ClientConfig`, with the given settings taking precedence."""
