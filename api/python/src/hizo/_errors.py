"""The errors of this package. None of them holds a value or a token."""


class Error(Exception):
    """A request has failed.

    Attributes:
        reason: A stable word for programs, such as "PERMISSION_DENIED".
        message: What has happened.
        next_step: What a person can do about it.
    """

    def __init__(self, reason: str, message: str, next_step: str) -> None:
        super().__init__(reason, message, next_step)
        self.reason = reason
        self.message = message
        self.next_step = next_step

    def __str__(self) -> str:
        return f"{self.message} ({self.reason}). Next step: {self.next_step}"


class Denied(Error):
    """The login is not valid, or its identity may not have the value."""


class NotFound(Error):
    """The secret, version or field does not exist."""


class MissingField(NotFound, KeyError):
    """Fields has no field of this name."""


class Unavailable(Error):
    """The agent or the cluster did not answer in time. A later attempt may work."""


class Invalid(Error):
    """A reference, a setting or a file is wrong."""


_AGAIN = Unavailable, "try again, and check the nodes with `hizo cluster members`"
_REASONS: dict[str, tuple[type[Error], str]] = {
    "UNAUTHENTICATED": (Denied, "log in again with `hizo login`"),
    "PERMISSION_DENIED": (Denied, "ask a SecurityEngineer for `hizo pipeline env set`; a person also sets HIZO_PIPELINE"),
    "NOT_FOUND": (NotFound, "check the name with hizo.available()"),
    "DELETED": (NotFound, "use another version, or ask for `hizo secret undelete`"),
    "DESTROYED": (NotFound, "use another version"),
    "INVALID": (Invalid, "correct the request"),
    "UNSUPPORTED": (Invalid, "upgrade hizod"),
    "SEALED": (Unavailable, "ask an operator for `hizo cluster unseal`"),
    **dict.fromkeys(("NOT_LEADER", "NOT_INITIALISED", "SHUTDOWN", "BEHIND", "SUPERSEDED", "CLOCK_SKEW", "DISK_FULL"), _AGAIN),
    **dict.fromkeys(("OVERLOADED", "RATE_LIMITED", "UNKNOWN_OUTCOME", "CANCELLED", "UNREACHABLE", "TIMEOUT"), _AGAIN),
}


def from_reason(reason: str, message: str) -> Error:
    """Returns the error for a reason of api/hizov1/meta.go."""
    kind, next_step = _REASONS.get(reason, (Error, "show this message to the cluster's operators"))
    return kind(reason, message, next_step)
