"""The errors of this package. None of them holds a value or a token."""


class Error(Exception):
    """The base class of this package's errors.

    Attributes:
        reason: A stable code for programs, such as "PERMISSION_DENIED".
        message: What happened.
        next_step: What the user can do about it.
    """

    def __init__(self, reason: str, message: str, next_step: str) -> None:
        super().__init__(reason, message, next_step)
        self.reason = reason
        self.message = message
        self.next_step = next_step

    def __str__(self) -> str:
        return f"{self.message} ({self.reason}). Next step: {self.next_step}"


class Denied(Error):
    """The token is missing or invalid, or the identity lacks permission.

    reason is "UNAUTHENTICATED", "PERMISSION_DENIED", "USED" for a one-time JWT, or "SOCKET_DENIED"
    for the agent's socket.
    """


class NotFound(Error):
    """The secret, version or field does not exist.

    reason is "NOT_FOUND", "DELETED" or "DESTROYED".
    """


class MissingField(NotFound, KeyError):
    """A Fields has no field of this name, or the field is not granted. It is also a KeyError."""


class Unavailable(Error):
    """The agent or the cluster is unreachable, sealed or overloaded. A retry may succeed."""


class Invalid(Error):
    """A reference, setting or file is invalid, or the operation is unsupported. Do not retry."""


_AGAIN = Unavailable, "try again, and check the nodes with `hizo cluster members`"
_REASONS: dict[str, tuple[type[Error], str]] = {
    "UNAUTHENTICATED": (Denied, "log in again with `hizo login`"),
    "PERMISSION_DENIED": (Denied, "ask a SecurityEngineer for `hizo pipeline env set`; a person also sets HIZO_PIPELINE"),
    "USED": (Denied, "get a new JWT, or let the processes of a job share one login through `hizo agent`"),
    "NOT_FOUND": (NotFound, "check the name with hizo.available()"),
    "DELETED": (NotFound, "use another version, or ask for `hizo secret undelete`"),
    "DESTROYED": (NotFound, "use another version"),
    "INVALID": (Invalid, "correct the request"),
    "UNSUPPORTED": (Invalid, "upgrade hizod"),
    "SEALED": (Unavailable, "ask the key holders to run `hizo cluster unseal`"),
    **dict.fromkeys(("NOT_LEADER", "NOT_INITIALIZED", "SHUTDOWN", "BEHIND", "SUPERSEDED", "CLOCK_SKEW", "DISK_FULL"), _AGAIN),
    **dict.fromkeys(("OVERLOADED", "RATE_LIMITED", "UNKNOWN_OUTCOME", "CANCELED", "UNREACHABLE", "TIMEOUT"), _AGAIN),
}


def from_reason(reason: str, message: str) -> Error:
    """Returns the error for a reason of api/hizov1/meta.go."""
    kind, next_step = _REASONS.get(reason, (Error, "show this message to the cluster's operators"))
    return kind(reason, message, next_step)


# The same list as client.IsOutage in api/client/denial.go. A server that lacks a method says nothing about access either.
_OUTAGES = frozenset(
    """UNREACHABLE TIMEOUT NOT_LEADER SEALED NOT_INITIALIZED BEHIND SHUTDOWN CANCELED UNKNOWN_OUTCOME RESPONSE_LOST SUPERSEDED
    CONFLICT REQUEST_REUSED REQUEST_EXPIRED RATE_LIMITED OVERLOADED LIMIT KEY_EXHAUSTED LEVEL CLOCK_SKEW DISK_FULL TARGET BACKUP
    LEADERSHIP_TRANSFER INTERNAL UNSUPPORTED""".split()  # noqa: SIM905
)


def is_denial(error: Error) -> bool:
    """Returns whether the process must give up the value that it asked for. Only an outage keeps a value in use."""
    return error.reason not in _OUTAGES
