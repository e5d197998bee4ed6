"""Finds the cause of S3 errors in the text of obstore's exceptions, which have no other details."""

from __future__ import annotations

import re
import time

_STATUS = re.compile(r"status code: (\d{3})")
_CODE = re.compile(r"<Code>(\w+)</Code>")
_MESSAGE = re.compile(r'(?:message|error): "([^"]+)"')
_NO_KEYS = re.compile(r"performing \w+ \S+/latest/(?:api/token|meta-data)")
"""Matches the error without S3 keys in the environment: obstore then asks a cloud's instance metadata service."""
_REGION = re.compile(r"<Region>([\w-]+)</Region>")
_BARE_REDIRECT = "redirect without LOCATION"
"""obstore's words for the 301 with which Amazon answers for a bucket of another region."""

_WRONG_REGION = (
    "AuthorizationHeaderMalformed",
    "IllegalLocationConstraintException",
    "InvalidRegion",
    "InvalidRegionName",
)
_FULL = ("QuotaExceeded", "XMinioAdminBucketQuotaExceeded", "XMinioStorageFull")
_REASONS = {
    "NoSuchBucket": "bucket {bucket} does not exist: create it, or correct the URL",
    "InvalidBucketName": "{bucket} is not a valid bucket name: correct the URL",
    "InvalidAccessKeyId": "the key in AWS_ACCESS_KEY_ID is unknown",
    "SignatureDoesNotMatch": "AWS_SECRET_ACCESS_KEY does not match AWS_ACCESS_KEY_ID",
    "ExpiredToken": "the token in AWS_SESSION_TOKEN has expired",
    "InvalidToken": "the token in AWS_SESSION_TOKEN is not valid",
    "AccessDenied": "the key in AWS_ACCESS_KEY_ID has no permission for this in bucket {bucket}",
    "QuotaExceeded": "the quota of bucket {bucket} is used up",
    "XMinioAdminBucketQuotaExceeded": "the quota of bucket {bucket} is used up",
    "XMinioStorageFull": "its disks have no space left",
    "NotImplemented": "the server does not support a necessary call: choose another --store",
}


class S3Failure:
    """The HTTP status and S3 error code that are parsed from an exception of obstore."""

    def __init__(self, error: Exception) -> None:
        text = str(error)
        status, code = _STATUS.search(text), _CODE.search(text)
        self._head, _, self._source = text.partition("\n\nDebug source:")
        self._status = int(status[1]) if status else None
        self._code = code[1] if code else None
        self._no_keys = _NO_KEYS.search(text) is not None
        self._wrong_region = self._code in _WRONG_REGION or _BARE_REDIRECT in text
        self._right_region = region[1] if (region := _REGION.search(text)) else None

    @property
    def no_such_object(self) -> bool:
        # The answer to HEAD has no body and therefore no code. Any other 404 is about something else, such as a bucket.
        return self._status == 404 and (self._code == "NoSuchKey" or "performing HEAD" in self._head)

    @property
    def beyond_the_end(self) -> bool:
        """Whether the object exists, but is shorter than the start of the range."""
        return self._status == 416

    @property
    def conflict(self) -> bool:
        """Whether the write was neither done nor refused, because another write of the same key is in progress."""
        return self._status == 409

    @property
    def throttled(self) -> bool:
        return self._status == 429

    @property
    def unsupported(self) -> bool:
        """Whether the server does not implement the request, or one of its headers."""
        return self._status == 501 or self._code == "NotImplemented"

    @property
    def unsent(self) -> bool:
        """Whether a failed S3 request never reached the server. An error response proves nothing, because a proxy may have sent it."""
        return "kind: Connect," in self._source

    @property
    def full(self) -> bool:
        return self._status == 507 or self._code in _FULL

    @property
    def transient(self) -> bool:
        """Whether the same call may succeed a moment later."""
        if self._no_keys or self._wrong_region or self.unsupported or self.full:
            return False
        return self._status is None or self._status >= 500 or self._status in (408, 409, 429)

    def reason(self, bucket: str) -> str:
        """Returns the cause of the error as a sentence for users."""
        if self._no_keys or "Missing AccessKeyId" in self._head or "Missing SecretAccessKey" in self._head:
            return "there are no keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        if self._code == "RequestTimeTooSkewed":
            now = time.strftime("%Y-%m-%d %H:%M", time.gmtime())
            return f"this machine's clock ({now} UTC) differs too much from the server's: set it (RequestTimeTooSkewed)"
        if self._wrong_region:
            region = self._right_region or "the one that the provider shows for it"
            return f"bucket {bucket} is in another region: set AWS_REGION to {region}"
        if self._code in _REASONS:
            return f"{_REASONS[self._code].format(bucket=bucket)} ({self._code})"
        if self._status is not None:
            return f"the server answers {self._status} {self._code or ''}".rstrip()
        if "kind: Timeout" in self._source:
            return "no answer in time"
        if "IncompleteMessage" in self._source or "UnexpectedEof" in self._source:
            return "the server closed the connection during an answer"
        if "InvalidContentType" in self._source:
            return "the server does not support TLS: should the endpoint be http:// instead of https://?"
        message = _MESSAGE.search(self._source)
        return message[1] if message else self._head
