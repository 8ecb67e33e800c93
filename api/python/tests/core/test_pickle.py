"""A Secret pickles as its reference, however the program got it."""

import pickle
import sys

import pytest

import hizo
import hizo.testing
from harness import run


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


@pytest.mark.parametrize("arguments", [("KEY", "hunter2"), ("hunter2!", "hizo:v1:AAAA"), ("hizo:v1:AAAA", "hunter2")])
def test_decrypt_does_not_repeat_its_arguments(arguments):
    with pytest.raises(hizo.Invalid, match="not an encrypted variable") as caught:
        hizo.decrypt(*arguments)
    assert "hunter2" not in str(caught.value)
