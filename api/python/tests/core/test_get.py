"""Both transports return the same results."""

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

import hizo
import hizo.aio
from harness import until


def test_values(cluster, secret, job, transport, tmp_path):
    password = hizo.get(f"{secret}#password")
    assert (password.reveal(), password.name, password.version) == ("one", f"{secret}#password", 1)
    assert {name: value.reveal() for name, value in hizo.fields(secret).items()} == {"username": "app", "password": "one"}

    (tmp_path / "key").write_bytes(b"\xff\0key")
    cluster.hizo(f"secret set {secret} password=- key=@{tmp_path}/key", "秘蔵")
    cluster.hizo(f"pipeline env set {job.pipeline} OLD=hizo://{secret}#password@1")
    until(lambda: hizo.get(f"hizo://{secret}#password").reveal() == "秘蔵")
    assert hizo.get(f"{secret}#key").reveal_bytes() == b"\xff\0key"
    with ThreadPoolExecutor(8) as threads:
        values = threads.map(hizo.get, [f"{secret}#password@1", f"{secret}#username"] * 16)
        assert [value.reveal() for value in values] == ["one", "app"] * 16
    assert asyncio.run(hizo.aio.get(f"{secret}#username")).reveal() == "app"
    assert hizo.available() == {secret: 2}


def test_errors_have_a_reason_and_a_next_step(cluster, secret, transport):
    with pytest.raises(hizo.Denied, match="cannot inject ml/other") as caught:
        hizo.get("ml/other#password")
    error = pickle.loads(pickle.dumps(caught.value))  # as on the way out of a worker
    assert error.reason == "PERMISSION_DENIED"
    assert "hizo pipeline env set" in error.next_step
    assert error.next_step in str(error)
    with pytest.raises(hizo.NotFound):
        hizo.get(f"{secret}#missing")
    for wrong in secret, "hunter2", f"{secret}#password@0", f"{secret}#*", "ml/../values#x", "ml//x#y", "M!/x#y":
        with pytest.raises(hizo.Invalid) as caught:
            hizo.get(wrong)
        assert "hunter2" not in str(caught.value)


def test_no_way_to_the_cluster(tmp_path):
    with pytest.raises(hizo.Invalid, match="set HIZO_AGENT"):
        hizo.Client().get("ml/db#password")
    with pytest.raises(hizo.Unavailable, match="start `hizo agent`"):
        hizo.Client(agent=tmp_path / "none", timeout=0.05).get("ml/db#password")
