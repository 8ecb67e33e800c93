#!/usr/bin/env bash
# botocore 1.45.8 renews short-lived container credentials 5 minutes before their end date, not 15.
#
# Guess: credentials that end in 17 minutes are asked for again after 2 minutes, as with botocore 1.29.
# Seen: the window depends on the lifetime. Up to 20 minutes it is 5 minutes, so they stay in use for 12.
#
# Needs Python 3.10 and PyPI. It exits with 0 as long as that is so.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
python3 -m pip install --quiet --no-compile --target "$dir" botocore==1.45.8
PYTHONPATH=$dir python3 - <<'PY'
from datetime import datetime, timedelta, timezone
from unittest.mock import Mock

from botocore.credentials import ContainerProvider


def asks_again(minutes):
    end, endpoint = datetime.now(timezone.utc) + timedelta(minutes=minutes), Mock()
    endpoint.retrieve_full_uri.return_value = {"AccessKeyId": "a", "SecretAccessKey": "b", "Token": "", "Expiration": end.isoformat()}
    ContainerProvider({"AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://127.0.0.1/"}, endpoint).load().get_frozen_credentials()
    return endpoint.retrieve_full_uri.call_count > 1


assert asks_again(4) and not asks_again(6), "changed"
PY
echo "as seen: botocore asks again with 4 minutes left, and not with 6"
