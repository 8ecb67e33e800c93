"""Decrypts injected values (api/inject): HPKE of RFC 9180 with MLKEM768-X25519, HKDF-SHA256 and AES-256-GCM."""

from base64 import b64decode, b64encode

from ._errors import Error, Invalid


def _unsupported() -> Invalid:
    message = "without an agent, this package needs cryptography 48 or later, built with ML-KEM"
    return Invalid("UNSUPPORTED", message, "install the extra hizo[direct], or set HIZO_AGENT to the socket of `hizo agent`")


try:
    from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
    from cryptography.hazmat.primitives import hpke
    from cryptography.hazmat.primitives.asymmetric import mlkem, x25519
except ImportError as missing:
    raise _unsupported() from missing

_FORMAT = b"\x01"


class ExecutionKey:
    """The key pair of one request. `public` is in base64."""

    def __init__(self) -> None:
        try:
            lattice, curve = mlkem.MLKEM768PrivateKey.generate(), x25519.X25519PrivateKey.generate()
        except UnsupportedAlgorithm as error:
            raise _unsupported() from error
        self._private = hpke.MLKEM768X25519PrivateKey(lattice, curve)
        self.public = b64encode(lattice.public_key().public_bytes_raw() + curve.public_key().public_bytes_raw()).decode()

    def open(self, sealed: str, *bound_to: str | int) -> bytes:
        """Decrypts a value in base64. bound_to are the parts of HPKE's info, which crypto/aad describes."""
        parts = [part.encode() if isinstance(part, str) else part.to_bytes(4, "big") for part in bound_to]
        info = b"".join(len(part).to_bytes(4, "big") + part for part in parts)
        suite = hpke.Suite(hpke.KEM.MLKEM768_X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
        message = b64decode(sealed)
        if message[:1] != _FORMAT:
            raise Error("BAD_RESPONSE", "the cluster has encrypted a value in an unknown format", "upgrade this package")
        try:
            return suite.decrypt(message[1:], self._private, info)
        except InvalidTag:
            raise Error("BAD_RESPONSE", "the response does not contain the requested value", "do not trust this server") from None
