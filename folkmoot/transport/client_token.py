"""A client's access token, from the setting `tls.token` or the file named by `tls.token_file`."""

from __future__ import annotations

import os
import re

from folkmoot.core.config import TlsConfig
from folkmoot.core.errors import ConfigError
from folkmoot.runtime import loggers
from folkmoot.transport.text import decode_text

_TOKEN = re.compile(r"[\w.@-]+:[!-~]+", re.ASCII)
_FILE_BYTES_MAX = 4096


class ClientToken:
    """The configured token. A token file is read again each time that the token is needed."""

    def __init__(self, config: TlsConfig) -> None:
        """Read the token file, if there is one. Raises ConfigError if it is unusable."""
        self._path = config.token_file and os.path.abspath(config.token_file)
        self._token = _read(self._path) if self._path else config.token
        self.cluster = self._token.partition(":")[0]
        """The cluster name with which the token begins, or "" if there is no token."""
        self._logged: tuple[object, ...] = ()
        """The arguments of the last error that was logged."""

    def current(self) -> str:
        """Return the token, or "". If the file has become unusable, return its previous token."""
        if self._path:
            try:
                self._token, self._logged = self._renewed(), ()
            except ConfigError as error:
                if error.args != self._logged:
                    self._logged = error.args
                    loggers.transport.error("%s; the previous token stays in use", error)
        return self._token

    def _renewed(self) -> str:
        token = _read(self._path)
        if not token.startswith(f"{self.cluster}:"):
            raise ConfigError(
                f"the token in {self._path} now belongs to another cluster: issue one on the "
                f"cluster {self.cluster!r}"
            )
        return token


def _read(path: str) -> str:
    """Return the token in a file. Errors never quote the file, whose contents may be secret."""
    remedy = "save the output of `folkmoot token issue NAME` there"
    try:
        with open(path, "rb") as file:
            data = file.read(_FILE_BYTES_MAX)
    except OSError as error:
        raise ConfigError(
            f"tls.token_file {path} cannot be read ({error.strerror}): {remedy}, and let this "
            "user read it"
        ) from None
    token = decode_text(data, "replace").strip()
    if not _TOKEN.fullmatch(token):
        raise ConfigError(
            f"tls.token_file {path} must contain one token of the form CLUSTER:SECRET, and "
            f"nothing else: {remedy}"
        )
    return token
