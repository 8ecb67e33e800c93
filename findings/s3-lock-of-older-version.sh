#!/usr/bin/env bash
# versitygw 1.8.0: HeadObject shows no lock on a locked version once the name has a newer version.
#
# Guess: HeadObject with a version id shows that version's lock, and GetObjectRetention answers with the element <Retention>.
# Seen: only GetObjectRetention still shows the lock, as <ObjectLockRetention>. The lock itself holds.
#
# Needs Go, a module proxy and Debian 12's python3-boto3 (1.26.27). VERSITYGW names a program that is built already. It exits with 0 as long
# as that is so.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p); rm -rf "$dir"' EXIT
cd "$dir"
[ -n "${VERSITYGW:-}" ] || GOFLAGS= GOBIN=$dir go install github.com/versity/versitygw/cmd/versitygw@v1.8.0
mkdir data meta versions
port=$(/usr/bin/python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
"${VERSITYGW:-./versitygw}" --access a --secret b --port "127.0.0.1:$port" posix --sidecar "$dir/meta" --versioning-dir "$dir/versions" "$dir/data" >log &
AWS_MAX_ATTEMPTS=8 /usr/bin/python3 - "$port" <<'PY'
import sys, time, boto3

s3 = boto3.client("s3", "us-east-1", endpoint_url="http://127.0.0.1:" + sys.argv[1], aws_access_key_id="a", aws_secret_access_key="b")
s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
name = dict(Bucket="locked", Key="k")
old = dict(name, VersionId=s3.put_object(**name, Body=b"1", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=int(time.time()) + 600)["VersionId"])
assert s3.head_object(**old)["ObjectLockMode"] == "COMPLIANCE"
s3.put_object(**name, Body=b"2")
assert not s3.head_object(**old).get("ObjectLockMode"), "changed: HeadObject shows the lock"
answers = []
s3.meta.events.register("after-call", lambda http_response, **_: answers.append(http_response.text))
assert s3.get_object_retention(**old)["Retention"]["Mode"] == "COMPLIANCE"
assert "<ObjectLockRetention" in answers[0], "changed: " + answers[0]
try:
    s3.delete_object(**old)
    sys.exit("changed: the lock does not hold")
except s3.exceptions.ClientError:
    pass
PY
