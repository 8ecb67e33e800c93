"""A Secret pickles as its reference, however the program got it."""

import os
import pickle
import sys

import pytest

import hizo
import hizo.testing
from harness import BIN, run


@pytest.mark.parametrize("protocol", [0, pickle.HIGHEST_PROTOCOL])
@pytest.mark.filterwarnings("ignore:.*from an earlier line")
def test_every_source(tmp_path, use, protocol):
    (tmp_path / ".env").write_text("A=hizo://ml/db#password\nB=x{hizo://ml/db#password}\nC=y${A}\n")
    with hizo.testing.Fake({"ml/db": {"user": "u1", "password": "hunter1"}}, {"V": "ml/db#password"}) as fake:
        follower = hizo.follow("ml/db")
        current = [hizo.get("ml/db#password"), hizo.fields("ml/db")["password"], hizo.env()["V"], follower.current()["password"]]
        pinned = [hizo.get("ml/db#password@1"), hizo.fields("ml/db@1")["password"]]
        pickled = pickle.dumps([*current, *hizo.load_env(tmp_path / ".env").values(), *pinned], protocol)
        assert b"hunter" not in pickled
        fake.put("ml/db", {"user": "u2", "password": "hunter2"})
        values = [secret.reveal() for secret in pickle.loads(pickled)]
        assert values == ["hunter2"] * 5 + ["xhunter2", "yhunter2", "hunter1", "hunter1"]


def test_fields_have_one_version_and_load_on_first_use():
    with hizo.testing.Fake({"ml/db": {"user": "u1", "password": "p1"}}) as fake:
        pickled = pickle.dumps(hizo.fields("ml/db"))
        fields = pickle.loads(pickled)
        assert fields["user"].reveal() == "u1"
        fake.put("ml/db", {"user": "u2", "password": "p2"})
        assert (fields["password"].reveal(), fields.version) == ("p1", 1)
        fake.deny("ml/db")
        fields = pickle.loads(pickle.dumps(pickle.loads(pickled)))  # a scheduler passes it on without access
        with pytest.raises(hizo.Denied):
            fields["password"].reveal()


def test_another_process_uses_the_settings_of_the_client(secret, agent, use):
    use({})
    with hizo.Client(agent=agent.socket) as client:
        pickled = pickle.dumps(client.get(f"{secret}#password"))
    assert run(sys.executable, "-c", f"import pickle; print(pickle.loads({pickled!r}).reveal())") == "one"


@pytest.mark.filterwarnings("ignore:.*line ")
def test_a_value_is_not_expanded_twice(tmp_path, use):
    os.environ["BUCKET"] = "s3://b"
    lines = "BUCKET=${BUCKET}/run", "INDIRECT=${BUCKET}/a", "MIXED=${BUCKET}{hizo://ml/db#password}"
    (tmp_path / ".env").write_text("\n".join([*lines, "DEFAULT=${DEFAULT:-hunter}/run", "LITERAL=my$hunter"]))
    with hizo.testing.Fake({"ml/db": {"password": "hunter1"}}):
        loaded = hizo.load_env(tmp_path / ".env")
        pickled = pickle.dumps([loaded.pop("DEFAULT"), loaded.pop("LITERAL")])
        assert b"hunter" not in pickled
        assert [secret.reveal() for secret in pickle.loads(pickled)] == ["hunter/run", "my$hunter"]
        for secret in loaded.values():
            with pytest.raises(TypeError, match="can't be pickled"):
                pickle.dumps(secret)
        os.environ["hunter"] = "set only in the worker"  # noqa: SIM112
        with pytest.raises(hizo.NotFound):
            pickle.loads(pickled)[1].reveal()


@pytest.mark.parametrize("own", ["variable", "configure", "run", "saved"])
def test_a_process_with_another_login_keeps_it(cluster, job, secret, use, tmp_path, own):
    use({})
    login, other = job.direct(), cluster.job(f"NAME=hizo://{secret}#username").direct()
    settings = {name: login[f"HIZO_{name.upper()}"] for name in ("addrs", "cacert", "token_file")}
    with hizo.Client(**settings) as client:
        pickled = pickle.dumps(client.fields(secret))
    argv, start = [], "import hizo, pickle; "
    if own == "configure":
        start += f"hizo.configure(**{settings | {'token_file': other.pop('HIZO_TOKEN_FILE')}}); "
    elif own == "run":
        argv = [BIN / "hizo", "run", "--"]
    elif own == "saved":
        (tmp_path / "hizo").mkdir()
        os.rename(other.pop("HIZO_TOKEN_FILE"), tmp_path / "hizo/token")
    code = f"{start}fields = pickle.loads({pickled!r}); print(fields['username'].reveal()); fields['password'].reveal()"
    with pytest.raises(AssertionError, match=r"(?s): app\n.*MissingField"):
        run(*argv, sys.executable, "-c", code, env=other | {"XDG_CONFIG_HOME": str(tmp_path)})


def test_a_worker_that_inherited_its_login_uses_the_settings_of_the_client(cluster, secret, agent, use):
    use(cluster.job().direct())
    hizo.configure(agent=agent.socket)
    pickled = pickle.dumps(hizo.get(f"{secret}#password"))
    assert run(sys.executable, "-c", f"import pickle; print(pickle.loads({pickled!r}).reveal())") == "one"


def test_the_configured_login_is_used_if_the_sender_named_none(secret, agent, use):
    pickled = pickle.dumps(hizo.get(f"{secret}#password"))
    use({})
    hizo.configure(agent=agent.socket)
    assert pickle.loads(pickled).reveal() == "one"


@pytest.mark.parametrize("arguments", [("KEY", "hunter2"), ("hunter2!", "hizo:v1:AAAA"), ("hizo:v1:AAAA", "hunter2")])
def test_decrypt_does_not_repeat_its_arguments(arguments):
    with pytest.raises(hizo.Invalid, match="not an encrypted variable") as caught:
        hizo.decrypt(*arguments)
    assert "hunter2" not in str(caught.value)
