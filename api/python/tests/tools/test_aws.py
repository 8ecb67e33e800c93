"""boto3 without any code of ours, at the agent's endpoint for AWS SDKs."""

from datetime import datetime, timedelta, timezone

import pytest

from harness import Cluster, free_port, until

pytestmark = pytest.mark.heavy


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        cluster.reconfigure("rotation: {}", "rotation: {webhook_allow: [127.0.0.1/32]}")
        yield cluster


def test_unchanged_client_moves_to_the_new_key(cluster, tmp_path, monkeypatch):
    import boto3
    from botocore.exceptions import CredentialRetrievalError

    from servers import S3

    with S3(cluster) as s3:
        account, address, token = s3.account(), f"127.0.0.1:{free_port()}", tmp_path / "token"
        aws = {"listen": address, "secret": account.secret, "token_file": str(token)}
        s3.enter_context(cluster.job(account.secret).agent(aws=aws)).process.until(token.exists)
        monkeypatch.setenv("HOME", str(tmp_path))
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"http://{address}/")
        with pytest.raises(CredentialRetrievalError, match="403"):
            boto3.Session().get_credentials()

        monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN", token.read_text())
        session = boto3.Session()
        client, signatures = session.client("s3", "us-east-1", endpoint_url=s3.url), []
        client.meta.events.register("before-send", lambda request, **_: signatures.append(str(request.headers["Authorization"])))
        client.create_bucket(Bucket=account.name)
        old = account.field("access_key_id")
        account.rotate()
        until(lambda: account.field("access_key_id") != old, "the rotation has made a key")
        client.put_object(Bucket=account.name, Key="checkpoint", Body=b"weights")
        assert old in signatures[-1]

        # The provider's clock jumps to four minutes before the key's end date.
        monkeypatch.setattr(
            session.get_credentials(), "_time_fetcher", lambda: datetime.now(timezone.utc) + timedelta(minutes=26)
        )
        new = account.field("access_key_id")
        until(lambda: client.head_object(Bucket=account.name, Key="checkpoint") and new in signatures[-1])
