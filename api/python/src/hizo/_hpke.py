"""Decrypts injected values (api/inject).

The key of a response is encrypted with HPKE (RFC 9180: MLKEM768-X25519, HKDF-SHA256, AES-256-GCM),
and each value with AES-256-GCM under that key.
"""

from base64 import b64decode, b64encode

from ._errors import Error, Invalid


def _unsupported() -> Invalid:
    message = "without an agent, this package needs cryptography 48 or later, built with ML-KEM"
    return Invalid("UNSUPPORTED", message, "install the extra hizo[direct], or set HIZO_AGENT to the socket of `hizo agent`")


try:
    from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
    from cryptography.hazmat.primitives import hpke
    from cryptography.hazmat.primitives.asymmetric import mlkem, x25519
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM
except ImportError as missing:
    raise _unsupported() from missing

_FORMAT = b"\x01"
_RESPONSE_KEY_INFO = b"hizo/inject/response-key/v1"
_NONCE_SIZE = 12


def _not_the_value() -> Error:
    return Error("BAD_RESPONSE", "the response does not contain the requested value", "do not trust this server")


class ResponseKey:
    """The key of all values in one response."""

    def __init__(self, cipher: AESGCM) -> None:
        self._cipher = cipher

    def open(self, sealed: str, *bound_to: str | int) -> bytes:
        """Decrypts a value in base64. bound_to are the parts of the associated data, which crypto/aad describes."""
        parts = [part.encode() if isinstance(part, str) else part.to_bytes(4, "big") for part in bound_to]
        associated = b"".join(len(part).to_bytes(4, "big") + part for part in parts)
        message = b64decode(sealed)
        try:
            return self._cipher.decrypt(message[:_NONCE_SIZE], message[_NONCE_SIZE:], associated)
        except (InvalidTag, ValueError):
            raise _not_the_value() from None


class ExecutionKey:
    """The key pair of one request. `public` is in base64."""

    def __init__(self) -> None:
        try:
            lattice, curve = mlkem.MLKEM768PrivateKey.generate(), x25519.X25519PrivateKey.generate()
        except UnsupportedAlgorithm as error:
            raise _unsupported() from error
        self._private = hpke.MLKEM768X25519PrivateKey(lattice, curve)
        self.public = b64encode(lattice.public_key().public_bytes_raw() + curve.public_key().public_bytes_raw()).decode()

    def open(self, response_key: str) -> ResponseKey:
        """Decrypts the key of a response, which is in base64."""
        suite = hpke.Suite(hpke.KEM.MLKEM768_X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
        message = b64decode(response_key)
        if message[:1] != _FORMAT:
            raise Error("BAD_RESPONSE", "the cluster has encrypted its response in an unknown format", "upgrade this package")
        try:
            return ResponseKey(AESGCM(suite.decrypt(message[1:], self._private, _RESPONSE_KEY_INFO)))
        except (InvalidTag, ValueError):
            raise _not_the_value() from None
