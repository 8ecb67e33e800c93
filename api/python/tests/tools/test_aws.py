"""boto3 without any code of ours, at the agent's endpoint for AWS SDKs."""

import time

import pytest

from harness import PATIENCE, Cluster, free_port, until

pytestmark = pytest.mark.heavy


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        cluster.reconfigure("rotation: {}", "rotation: {webhook_allow: [127.0.0.1/32]}")
        yield cluster


def test_unchanged_client_moves_to_the_new_key(cluster, tmp_path, monkeypatch):
    """Takes two minutes: the key's end date is 17 minutes away, and boto3 asks again 15 minutes before it."""
    import boto3
    from botocore.exceptions import CredentialRetrievalError

    from servers import S3

    with S3(cluster) as s3:
        account, address, token = s3.account(), f"127.0.0.1:{free_port()}", tmp_path / "token"
        aws = {"listen": address, "secret": account.secret, "token_file": str(token), "lifetime": "17m"}
        s3.enter_context(cluster.job(account.secret).agent(aws=aws)).process.until(token.exists)
        monkeypatch.setenv("HOME", str(tmp_path))
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"http://{address}/")
        with pytest.raises(CredentialRetrievalError, match="403"):
            boto3.Session().get_credentials()

        monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN", token.read_text())
        client, signatures = boto3.Session().client("s3", "us-east-1", endpoint_url=s3.url), []
        client.meta.events.register("before-send", lambda request, **_: signatures.append(str(request.headers["Authorization"])))
        client.create_bucket(Bucket=account.name)
        old = account.field("access_key_id")
        account.rotate()
        until(lambda: account.field("access_key_id") != old, "the rotation has made a key")
        new, end = account.field("access_key_id"), time.monotonic() + 120 + PATIENCE
        while new not in signatures[-1]:
            assert time.monotonic() < end
            client.put_object(Bucket=account.name, Key="checkpoint", Body=b"weights")
            time.sleep(1)
        assert old in signatures[1], "no request has used the old key after the rotation"
