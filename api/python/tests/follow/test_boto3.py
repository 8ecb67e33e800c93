"""boto3 against versitygw, while the cluster rotates the access key there."""

import io
import os
from unittest import mock

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

import hizo.boto3
import servers
from harness import Cluster, until

pytestmark = pytest.mark.skipif(
    not servers.S3.program.exists() and "CI" not in os.environ, reason="make test-integration builds the server"
)


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        cluster.reconfigure("rotation: {}", "rotation: {webhook_allow: [127.0.0.1/32]}")
        yield cluster


@pytest.fixture(scope="module")
def account(cluster):
    with servers.S3(cluster) as server:
        yield server.account()


def key(account):
    return {field: account.field(field) for field in ("access_key_id", "secret_access_key")}


def client(session, account, **config):
    return session.client("s3", "us-east-1", endpoint_url=account.server.url, config=Config(**config))


def test_a_request_on_its_way_keeps_the_old_key(cluster, account, use, caplog):
    use(cluster.job(account.secret).direct())
    old, session = key(account), hizo.boto3.session(account.secret)
    s3 = client(session, account)
    s3.create_bucket(Bucket="data")
    assert old["access_key_id"] in s3.generate_presigned_url("get_object", {"Bucket": "data", "Key": "iris"})

    def signed(**_):
        account.rotate()
        until(lambda: "boto3 at test_boto3.py" in str(account.consumers("--old")))
        assert session.get_credentials().access_key != old["access_key_id"]

    s3.meta.events.register("before-send.s3.PutObject", signed)
    s3.put_object(Bucket="data", Key="iris", Body=b"rows")
    account.until_retired()
    s3.download_fileobj("data", "iris", file := io.BytesIO())
    assert file.getvalue() == b"rows"
    assert not caplog.records
    with pytest.raises(ClientError, match="InvalidAccessKeyId"):
        client(boto3.Session(*old.values()), account).list_buckets()


@pytest.mark.parametrize("mode", ["standard", *(pytest.param(mode, marks=pytest.mark.heavy) for mode in ("legacy", "adaptive"))])
def test_a_rejected_key_is_fetched_again_once(cluster, account, secret, job, use, mode):
    use(job.direct())
    follower, right = hizo.follow(secret), list(key(account).values())
    versions = [("app", "wrong again"), right]

    def next_version(refresh=follower.refresh):
        key_id, value = versions.pop(0)
        cluster.put(secret, username=key_id, password=value)  # no earlier, or the follower would hear of it
        return refresh()

    s3 = client(hizo.boto3.session(follower, fields=("username", "password")), account, retries={"mode": mode})
    with mock.patch.object(follower, "refresh", next_version):
        with pytest.raises(ClientError, match="InvalidAccessKeyId"):
            s3.list_buckets()
        assert versions == [right]
        with pytest.raises(ClientError, match="404"):  # and not 403
            s3.head_bucket(Bucket="missing")
