"""Fencing for S3: an object that refuses the smaller tokens, by conditional writes.

    with cluster.lock("report") as held:
        put(boto3.client("s3"), "bucket", "report.pdf", pdf, held)

The token stands in the object's metadata. It is compared, and the object replaced only if it is
still the one that was compared (`If-Match`): what another process writes in between makes this one
compare again. The store has to support that, as AWS does.

WHAT S3 CANNOT DO. It tells two versions apart by their bytes alone. If bytes come back under a
greater token, a writer that compared them long ago, and has stood still since, replaces them. So
EACH TOKEN HAS TO WRITE BYTES OF ITS OWN: let them contain the token. Bytes that another token wrote
raise UsageError, but only the last VERSIONS are remembered. And an object that is deleted forgets
its token. Where this does not fit, write each version under a key that has the token in its name,
and that key into a map, with `fence=held`.
"""

from __future__ import annotations

import hashlib
from typing import Any

from folkmoot.core.client.resource import Fence
from folkmoot.core.errors import ConditionFailed, Fenced, UsageError
from folkmoot.integrations.fencing import token_of

KEY = "fencing-token"
EARLIER = "fencing-earlier"
"""In the metadata: `etag:token` of the versions before this one, the oldest first."""
VERSIONS = 20
"""So many are remembered, the present one among them: S3 takes 2 KB of metadata."""
_ETAG_DIGITS = 12
ATTEMPTS = 20
_ACCESS = ("SSECustomer", "RequestPayer", "ExpectedBucketOwner")
"""How the arguments begin that reading the object needs as well."""
_ABSENT = {"404", "NoSuchKey", "NotFound"}
_CHANGED = {"412", "PreconditionFailed", "409", "ConditionalRequestConflict"}


def put(client: Any, bucket: str, key: str, body: bytes, grant: Fence | int, **more: Any) -> None:
    """Write an object, unless a greater token has written it. `more` goes to `put_object`.

    `grant` is what is held, or its token. Raises Fenced, ConditionFailed
    where others keep writing it, and UsageError for bytes that one of the last 20 versions had
    under another token. Older bytes are written, and NOT protected: see this module's docstring.
    After these errors nothing was written, unless boto3 has repeated a write whose answer was lost.
    """
    from botocore.exceptions import ClientError

    token = token_of(grant)
    etag = hashlib.md5(body, usedforsecurity=False).hexdigest()[:_ETAG_DIGITS]
    metadata = {**_lower_case(more.pop("Metadata", {})), KEY: str(token)}
    access = {name: value for name, value in more.items() if name.startswith(_ACCESS)}
    for _ in range(ATTEMPTS):
        condition: dict[str, str] = {"IfNoneMatch": "*"}
        metadata.pop(EARLIER, None)
        try:
            found = client.head_object(Bucket=bucket, Key=key, **access)
        except ClientError as error:
            if error.response["Error"]["Code"] not in _ABSENT:
                raise
        else:
            found["Metadata"] = _lower_case(found["Metadata"])
            greatest = int(found["Metadata"].get(KEY, 0))
            if token < greatest:
                raise Fenced(f"{bucket}/{key}: token {greatest} has written it, above {token}")
            versions = _versions(found, greatest)
            if versions.get(etag, token) != token:
                raise UsageError(
                    f"{bucket}/{key} has had these very bytes, by token {versions[etag]}, and S3 "
                    "could not tell a new version from that: let them contain the token, or use "
                    "another key"
                )
            earlier = [f"{one}:{by}" for one, by in versions.items() if one != etag]
            metadata[EARLIER] = ",".join(earlier[1 - VERSIONS :])
            condition = {"IfMatch": found["ETag"]}
        try:
            client.put_object(
                Bucket=bucket, Key=key, Body=body, Metadata=metadata, **condition, **more
            )
        except ClientError as error:
            if error.response["Error"]["Code"] not in _CHANGED:
                raise
        else:
            return
    raise ConditionFailed(f"{bucket}/{key}: others wrote it on {ATTEMPTS} attempts")


def _lower_case(metadata: dict[str, str]) -> dict[str, str]:
    """They travel as HTTP headers, whose names a proxy may capitalise, and boto3 keeps that."""
    return {name.lower(): value for name, value in metadata.items()}


def _versions(found: dict[str, Any], token: int) -> dict[str, int]:
    """Return the tokens of an object's last versions by their ETags, the oldest first."""
    earlier = (one.split(":") for one in found["Metadata"].get(EARLIER, "").split(",") if one)
    return {
        **{etag: int(by) for etag, by in earlier},
        found["ETag"].strip('"')[:_ETAG_DIGITS]: token,
    }
