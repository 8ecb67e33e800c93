"""Sessions of boto3 that follow the rotation of an access key."""

from __future__ import annotations

from typing import Any

import boto3
import botocore.session
from botocore.credentials import CredentialProvider, CredentialResolver, Credentials, ReadOnlyCredentials

from . import Follower
from ._logins import Source, follower_of, label, replaced

__all__ = ["session"]

# The response to HEAD has no body, so its code is the bare status.
_REJECTIONS = {"InvalidAccessKeyId", "SignatureDoesNotMatch", "InvalidClientTokenId", "UnrecognizedClientException", "403"}


def session(secret: Source, *, fields: tuple[str, str] = ("access_key_id", "secret_access_key"), **options: Any) -> boto3.Session:
    """Returns a session whose clients sign each request with the current version of a secret.

    A call holds its version until the response arrives. If the server rejects the key and the
    cluster has another one, the request is retried once. Presigned URLs hold no version, and stop
    working when their key is revoked.

    Args:
        secret: A name such as "ml/s3", or a follower.
        fields: The names of the fields with the access key ID and the secret access key.
        options: Passed to boto3.Session.

    Raises:
        hizo.Error: The secret cannot be fetched, or lacks one of the fields.
    """
    key = _Key(follower_of(secret), fields)
    key.get_frozen_credentials()  # A missing field raises now.
    core = botocore.session.Session()
    core.register_component("credential_provider", CredentialResolver([_Provider(key)]))
    events = core.get_component("event_emitter")
    events.register("before-call", key.hold)
    events.register("needs-retry", key.retry_delay)
    events.register("after-call", key.release)
    events.register("after-call-error", key.release)
    return boto3.Session(botocore_session=core, **options)


class _Key(Credentials):
    """Unlike RefreshableCredentials, this needs no expiry and changes at once."""

    def __init__(self, follower: Follower, fields: tuple[str, str]) -> None:
        self._follower, self._fields, self.method = follower, fields, "hizo"

    def get_frozen_credentials(self) -> ReadOnlyCredentials:
        current = self._follower.current()
        key_id, secret = (current[field].reveal() for field in self._fields)
        return ReadOnlyCredentials(key_id, secret, None)

    def __getattr__(self, name: str) -> Any:
        if name not in ReadOnlyCredentials._fields:
            raise AttributeError(name)
        return getattr(self.get_frozen_credentials(), name)

    def hold(self, context: dict[str, Any], **_: Any) -> None:
        context["hizo_hold"] = self._follower.hold(label("boto3"))

    def release(self, context: dict[str, Any], **_: Any) -> None:
        if hold := context.pop("hizo_hold", None):
            hold.release()

    def retry_delay(self, response: Any, request_dict: dict[str, Any], **_: Any) -> int | None:
        """Returns 0 seconds if botocore shall sign and send the request again."""
        context = request_dict["context"]
        if not response or response[1].get("Error", {}).get("Code") not in _REJECTIONS or "hizo_rejected" in context:
            return None
        context["hizo_rejected"] = True
        return 0 if replaced(self._follower, context["hizo_hold"].version) else None


class _Provider(CredentialProvider):
    METHOD = "hizo"

    def __init__(self, key: _Key) -> None:
        self._key = key

    def load(self) -> Credentials:
        return self._key
