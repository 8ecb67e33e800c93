"""pydantic-settings and OmegaConf. Hydra and Kedro are run by test_pages.py."""

import pickle
import traceback
from dataclasses import make_dataclass
from typing import Any

import pytest
from omegaconf import OmegaConf
from omegaconf.errors import InterpolationResolutionError
from pydantic import BaseModel, Field, SecretStr, ValidationError
from pydantic_settings import BaseSettings

import hizo
import hizo.omegaconf
import hizo.testing
from harness import until
from hizo.pydantic import HizoSettingsSource

ERRORS = InterpolationResolutionError, hizo.Invalid


def settings_from(secret, **config):
    class Base(BaseSettings):
        model_config = {"hide_input_in_errors": True} | config

        @classmethod
        def settings_customise_sources(cls, settings_cls, init_settings, env_settings, **_):
            return init_settings, HizoSettingsSource(settings_cls, secret), env_settings

    return Base


def test_pydantic_reads_fields(cluster, secret, agent, monkeypatch):
    class Pool(BaseModel):
        size: int

    class Settings(settings_from(secret, env_prefix="APP_", env_nested_delimiter="__")):
        user: str = Field(validation_alias="username")
        password: SecretStr
        hosts: list[str]
        pool: Pool
        region: str

    cluster.put(secret, HOSTS='["a", "b"]', pool__size="4", unused="x")
    monkeypatch.setenv("APP_PASSWORD", "stale")
    monkeypatch.setenv("APP_REGION", "north")
    expected = {"user": "app", "password": SecretStr("one"), "hosts": ["a", "b"], "pool": {"size": 4}, "region": "north"}
    assert Settings().model_dump() == expected
    cluster.put(secret, password="two")
    until(lambda: Settings().password == SecretStr("two"))


def test_pydantic_reads_variables(cluster, secret, use):
    class Settings(settings_from(None, env_prefix="APP_")):
        password: SecretStr

    use(cluster.job(f"APP_PASSWORD=hizo://{secret}#password").direct())
    assert Settings().password == SecretStr("one")


def test_pydantic_errors(cluster, secret, agent):
    class Wrong(settings_from(secret)):
        password: int
        missing: str

    class Refused(settings_from("ml/other")):
        password: str = "default"

    cluster.put(secret, password="s3cret")
    with pytest.raises(ValidationError) as caught:
        Wrong()
    assert "s3cret" not in "".join(traceback.format_exception(caught.value))
    with pytest.raises(TypeError, match="hide_input_in_errors"):
        settings_from(secret, hide_input_in_errors=False)()
    with pytest.raises(hizo.Denied):
        Refused()


@pytest.mark.filterwarnings("error::UserWarning", "error::DeprecationWarning")
def test_omegaconf_resolves_at_each_access(cluster, secret, agent):
    hizo.omegaconf.register()
    hizo.omegaconf.register()
    text = """
        password: ${hizo:'SECRET#password'}
        header: Bearer ${hizo.reveal:'SECRET#password'}
        login: ${hizo.reveal:SECRET}
        refused: ${hizo:'ml/other#password'}
    """
    config = OmegaConf.create(text.replace("SECRET", secret))
    assert (config.password.reveal(), config.header) == ("one", "Bearer one")
    cluster.put(secret, username="app2", password="two")
    until(lambda: config.password.reveal() == "two")
    assert config.login == {"username": "app2", "password": "two"}
    with pytest.raises(InterpolationResolutionError, match="Denied"):
        config.get("refused", "default")


def test_omegaconf_dumps_have_no_value(cluster, secret, agent):
    cluster.put(secret, password="s3cret")
    hizo.omegaconf.register()
    config = OmegaConf.create(
        {"password": f"${{hizo:'{secret}#password'}}", "all": f"${{hizo:{secret}}}", "text": "a ${password}"}
    )
    assert config.password.reveal() == config.all["password"].reveal() == "s3cret"
    with pytest.raises(InterpolationResolutionError, match="take the place"):
        config.get("text")
    del config["text"]
    dumps = config, OmegaConf.to_yaml(config), OmegaConf.to_container(config, resolve=True), pickle.dumps(config)
    assert "s3cret" not in str(dumps)
    saved = OmegaConf.to_yaml(config, resolve=True)
    assert "s3cret" not in saved
    assert OmegaConf.create(saved).all.password.reveal() == "s3cret"


@pytest.mark.parametrize("value", ["a${s3cret}", r"\???"])
def test_omegaconf_never_evaluates_a_value(cluster, secret, agent, value):
    cluster.put(secret, password=value)
    hizo.omegaconf.register()
    config = OmegaConf.create({"db": f"${{hizo:{secret}}}"})
    OmegaConf.resolve(config)
    assert config.db.password.reveal() == value
    with pytest.raises(InterpolationResolutionError, match="for an interpolation") as caught:
        OmegaConf.resolve(OmegaConf.create({"db": f"${{hizo.reveal:{secret}}}"}))
    assert "s3cret" not in str(caught.value)


@pytest.fixture
def encrypted(cluster, secret, use, tmp_path):
    """The ciphertext of API_KEY. The process may decrypt it, and read the secret."""
    cluster.put(secret, password="s3cret", pool__key="s3cret2")
    job = cluster.job(secret, "API_KEY=encrypted")
    (tmp_path / "key").write_text(cluster.hizo(f"pipeline key {job.pipeline}"))
    use(job.direct())
    return cluster.hizo(f"pipeline encrypt --pipeline {job.pipeline} --name API_KEY --key {tmp_path}/key", "s3cret3")


class Model(BaseModel):
    api_key: hizo.Secret
    other: hizo.Secret | None = None
    more: list[hizo.Secret] = []


def test_secret_is_a_pydantic_type(secret, encrypted):
    model = Model(api_key=encrypted, other=f"hizo://{secret}#password", more=[hizo.get(f"{secret}#password")])
    pickled, dumped = pickle.dumps(model), model.model_dump_json()
    assert "s3cret" not in str([model, pickled, dumped, model.model_dump(), Model.model_json_schema()])
    for copy in pickle.loads(pickled), Model.model_validate_json(dumped), Model(**model.model_dump()):
        assert [value.reveal() for value in (copy.api_key, copy.other, *copy.more)] == ["s3cret3", "s3cret", "s3cret"]


def test_pydantic_takes_no_name_for_a_value():
    plain = Model(api_key="s3cret")
    assert plain.api_key.reveal() == "s3cret"
    with pytest.raises(hizo.Invalid, match="name in place"):
        Model.model_validate_json(plain.model_dump_json())
    for wrong in 987654, ["987654"]:
        with pytest.raises(hizo.Invalid) as caught:
            Model(api_key=wrong)
        assert "987654" not in str(caught.value)


def test_pydantic_settings_keep_the_reference(secret, encrypted, monkeypatch):
    class Pool(BaseModel):
        key: hizo.Secret

    class Settings(settings_from(secret, env_prefix="APP_", env_nested_delimiter="__")):
        username: str
        password: hizo.Secret | None
        pool: Pool
        token: hizo.Secret

    monkeypatch.setenv("APP_TOKEN", "s3cret4")  # as under `hizo run`
    settings = Settings()
    assert type(settings.username) is str
    pickled = pickle.dumps([settings.password, settings.pool.key, settings.token])
    assert b"s3cret" not in pickled
    assert [value.reveal() for value in pickle.loads(pickled)] == ["s3cret", "s3cret2", "s3cret4"]


def test_omegaconf_resolves_in_place(secret, encrypted):
    hizo.omegaconf.register()
    settings = {"alias": "${a.password}", "a": {"password": f"${{hizo:'{secret}#password'}}"}}
    config = OmegaConf.create(settings | {"api_key": f"${{hizo:{encrypted}}}", "keys_": [f"${{hizo:API_KEY,{encrypted}}}"]})
    OmegaConf.resolve(config)
    pickled, saved = pickle.dumps(config), OmegaConf.to_yaml(config)
    assert "s3cret" not in str([config, pickled, saved])
    for c in config, pickle.loads(pickled), OmegaConf.create(saved), OmegaConf.merge({"x": 1}, config):
        assert [value.reveal() for value in (c.alias, c.a.password, c.api_key, c.keys_[0])] == ["s3cret"] * 2 + ["s3cret3"] * 2


@pytest.mark.parametrize(
    ("kind", "text"),
    [(str, "${hizo:REF}"), (int, "${hizo:REF}"), (Any, "a ${hizo:REF}"), (Any, "${hizo:API_KEY,s3cret}")]
    + [(kind, "${hizo.reveal:REF}") for kind in (int, float, bool, bytes)],
)
def test_omegaconf_errors_have_no_value_and_no_unsafe_advice(kind, text):
    hizo.omegaconf.register()
    config = OmegaConf.structured(make_dataclass("Config", [("key", kind, text.replace("REF", "'ml/db#password'"))]))
    with hizo.testing.Fake({"ml/db": {"password": "s3cret"}}), pytest.raises(ERRORS) as caught:
        config.get("key")
    assert "s3cret" not in "".join(traceback.format_exception(caught.value))
    assert "reveal" not in str(caught.value)
