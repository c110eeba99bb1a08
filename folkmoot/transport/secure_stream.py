"""TLS over a stream: for trio, and for the questions of the command line."""

from __future__ import annotations

import ssl
from typing import cast

import anyio
from anyio.abc import ByteStream, SocketStream
from anyio.streams.tls import TLSAttribute, TLSStream

from folkmoot.core.errors import RemoteProtocolError
from folkmoot.transport.credentials import Credentials


class SecureStream(TLSStream):
    """A stream that can say that no more comes, as a socket does."""

    async def send_eof(self) -> None:
        """Send no more; what the other side sends still arrives."""
        assert isinstance(self.transport_stream, SocketStream), "TLS is over a socket here"
        await self.transport_stream.send_eof()


async def secure(
    stream: SocketStream, credentials: Credentials | None, *, accepts: bool, anonymous: bool = False
) -> tuple[ByteStream, str | None]:
    """Shake hands; return what to go on with, and who is there. Without credentials: plain text.

    Raises RemoteProtocolError for a certificate that may not be there; the stream is closed then.
    """
    if credentials is None:
        return stream, None
    try:
        secured = await SecureStream.wrap(
            stream,
            server_side=accepts,
            ssl_context=credentials.context(accepts=accepts, anonymous=anonymous),
            standard_compatible=False,
        )
        found = cast("ssl.SSLObject", secured.extra_attributes[TLSAttribute.ssl_object]())
        return secured, credentials.identify(found, accepts=accepts)
    except ssl.SSLError as error:
        await anyio.aclose_forcefully(stream)
        raise RemoteProtocolError(f"no TLS: {why(error)}") from error
    except BaseException:
        await anyio.aclose_forcefully(stream)
        raise


def why(error: ssl.SSLError) -> str:
    """Say in words what was wrong."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    return (error.reason or str(error)).replace("_", " ").lower()
