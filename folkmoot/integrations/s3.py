"""Fenced writes to S3 objects.

    with cluster.lock("report") as held:
        put(boto3.client("s3"), "bucket", "report.pdf", pdf, held)

The token is stored in the object's metadata. `put()` checks it, writes with `If-Match`, and retries
if the object changed in between. The store must support conditional writes, as AWS does. The caller
needs the permissions `s3:GetObject` and `s3:PutObject`, but not `s3:ListBucket`.

**Each token must write distinct bytes**, for example by including the token. S3 distinguishes
versions only by content, so if old content returns under a higher token, a paused writer can
overwrite it. `put()` detects repeated content only within the last 20 versions. Deleting an object
also deletes its token. To avoid both limits, put the token in each version's key, and store the
current key in a map with `fence=held`.
"""

from __future__ import annotations

import hashlib
from typing import Any

from folkmoot import ConditionFailed, Fenced, UsageError
from folkmoot.client.resource import Fence
from folkmoot.integrations.fencing import token_of

KEY = "fencing-token"
EARLIER = "fencing-earlier"
"""The metadata key that lists earlier versions as `etag:token`, oldest first."""
VERSIONS = 20
"""The number of versions tracked, including the current one. S3 allows 2 KB of metadata."""
_ETAG_DIGITS = 12
ATTEMPTS = 20
_ACCESS = ("SSECustomer", "RequestPayer", "ExpectedBucketOwner")
"""Prefixes of the `put_object` arguments that must also be passed to `head_object`."""
_ABSENT = {"404", "NoSuchKey", "NotFound"}
_DENIED = {"403", "AccessDenied", "Forbidden"}
_MISMATCH = {"412", "PreconditionFailed"}
_CONFLICT = {"409", "Conflict", "ConditionalRequestConflict", "OperationAborted"}
_DENIALS_MAX = 3
"""The number of consecutive denied reads after which `put` raises the error. The conditional writes
in between have shown that the object exists, so it must be unreadable.
"""


def put(client: Any, bucket: str, key: str, body: bytes, grant: Fence | int, **more: Any) -> None:
    """Write an object, unless a higher token has written it.

    After the errors below nothing was written, unless boto3 retried a write whose response was
    lost.

    Args:
        client: A boto3 S3 client.
        bucket: The bucket name.
        key: The object key.
        body: The content. It must differ from everything that other tokens wrote.
        grant: A held lock or term, or its fencing token.
        **more: Further arguments for `put_object`.

    Raises:
        Fenced: A higher token has written the object.
        ConditionFailed: Concurrent writes conflicted with all 20 attempts.
        UsageError: Another token wrote the same content within the last 20 versions.
    """
    from botocore.exceptions import ClientError

    token = token_of(grant)
    etag = hashlib.md5(body, usedforsecurity=False).hexdigest()[:_ETAG_DIGITS]
    metadata = {**_lower_case(more.pop("Metadata", {})), KEY: str(token)}
    access = {name: value for name, value in more.items() if name.startswith(_ACCESS)}
    denials = 0
    for _ in range(ATTEMPTS):
        condition: dict[str, str] = {"IfNoneMatch": "*"}
        metadata.pop(EARLIER, None)
        try:
            found = client.head_object(Bucket=bucket, Key=key, **access)
        except ClientError as error:
            # Without s3:ListBucket, reading a missing key is denied too. The conditional write
            # below shows whether the object exists.
            denials = denials + 1 if _code(error) in _DENIED else 0
            if denials >= _DENIALS_MAX or _code(error) not in _ABSENT | _DENIED:
                _explain(error, bucket, key)
                raise
        else:
            metadata[EARLIER] = _check_version(found, f"{bucket}/{key}", token, etag)
            condition, denials = {"IfMatch": found["ETag"]}, 0
        try:
            client.put_object(
                Bucket=bucket, Key=key, Body=body, Metadata=metadata, **condition, **more
            )
        except ClientError as error:
            if _code(error) in _CONFLICT or ("IfMatch" in condition and _code(error) in _ABSENT):
                denials = 0  # the object may have been deleted meanwhile
            elif _code(error) not in _MISMATCH:
                _explain(error, bucket, key)
                raise
        else:
            return
    raise ConditionFailed(f"{bucket}/{key}: others wrote it on {ATTEMPTS} attempts")


def _code(error: Any) -> str:
    return str(error.response["Error"]["Code"])


def _explain(error: Exception, bucket: str, key: str) -> None:
    if _code(error) in _DENIED:
        error.add_note(f"s3.put() needs s3:GetObject and s3:PutObject on {bucket}/{key}")


def _check_version(found: dict[str, Any], name: str, token: int, etag: str) -> str:
    """Raise unless this write may replace `found`. Return the new value of `EARLIER`."""
    found["Metadata"] = _lower_case(found["Metadata"])
    greatest = int(found["Metadata"].get(KEY, 0))
    if token < greatest:
        raise Fenced(f"{name}: token {greatest} has written it, above {token}")
    versions = _versions(found, greatest)
    if versions.get(etag, token) != token:
        raise UsageError(
            f"{name} has had these very bytes, by token {versions[etag]}, and S3 could not tell a "
            "new version from that: let them contain the token, or use another key"
        )
    earlier = [f"{one}:{by}" for one, by in versions.items() if one != etag]
    return ",".join(earlier[1 - VERSIONS :])


def _lower_case(metadata: dict[str, str]) -> dict[str, str]:
    """Convert metadata names to lower case. They are HTTP headers, which a proxy may capitalize."""
    return {name.lower(): value for name, value in metadata.items()}


def _versions(found: dict[str, Any], token: int) -> dict[str, int]:
    """Return the tokens of an object's last versions by their ETags, the oldest first."""
    earlier = (one.split(":") for one in found["Metadata"].get(EARLIER, "").split(",") if one)
    return {
        **{etag: int(by) for etag, by in earlier},
        found["ETag"].strip('"')[:_ETAG_DIGITS]: token,
    }
