"""A worker (README.md) with hvac."""
import os
import sys
import time

import hvac
import requests

role, path = sys.argv[1:]
client = hvac.Client()
kv = client.secrets.kv.v2
while role == "job":
    print(kv.read_secret(path, mount_point="ml")["data"]["data"]["n"], flush=True)
    time.sleep(0.05)

client.auth.userpass.login("alice", os.environ["PASSWORD"])
n = 2
while True:
    time.sleep(0.02)
    try:
        put = kv.create_or_update_secret(path, {"n": str(n)}, cas=n - 1, mount_point="ml")
    except (requests.RequestException, hvac.exceptions.VaultDown, hvac.exceptions.UnexpectedError) as e:  # the last is a 409
        print("repeating:", e, file=sys.stderr)
        continue
    assert put["data"]["version"] == n, put
    print(n, flush=True)
    n += 1
