"""Prints records.json from the description in record.go, without Hizo's code. Needs the package cryptography."""

import hashlib
import hmac
import json

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

DOMAIN = b"hizo/seal/record/v2/hmac-sha256/aes-256-gcm"
KEY = bytes(range(32))

records = []
for handle, aad, plaintext in [("local", b"", b""), ("share-0001020304050607", b"node n1", b"a share"), ("z" * 64, bytes(70), bytes(range(50)))]:
    nonce = hashlib.sha256(handle.encode()).digest()
    message = b"".join(len(x).to_bytes(4, "big") + x for x in (DOMAIN, handle.encode(), hashlib.sha256(aad).digest(), nonce))
    record = b"\x02" + nonce + AESGCM(hmac.digest(KEY, message, "sha256")).encrypt(bytes(12), plaintext, None)
    records.append({"key": KEY.hex(), "handle": handle, "aad": aad.hex(), "plaintext": plaintext.hex(), "record": record.hex()})
print(json.dumps(records, indent=1))
