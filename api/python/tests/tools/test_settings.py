"""pydantic-settings and OmegaConf. Hydra and Kedro are run by test_pages.py."""

import pickle
import traceback

import pytest
from omegaconf import OmegaConf
from omegaconf.errors import InterpolationResolutionError
from pydantic import BaseModel, Field, SecretStr, ValidationError
from pydantic_settings import BaseSettings

import hizo
import hizo.omegaconf
from harness import until
from hizo.pydantic import HizoSettingsSource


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
    assert config.text == f"a <secret {secret}#password@2>"
    dumps = config, OmegaConf.to_yaml(config), OmegaConf.to_container(config, resolve=True), pickle.dumps(config)
    assert "s3cret" not in str(dumps)
    with pytest.raises(TypeError):
        OmegaConf.to_yaml(config, resolve=True)


def test_omegaconf_never_evaluates_a_value(cluster, secret, agent):
    cluster.put(secret, password="a${s3cret}")
    hizo.omegaconf.register()
    config = OmegaConf.create({"db": f"${{hizo:{secret}}}"}, flags={"allow_objects": True})
    OmegaConf.resolve(config)
    assert config.db.password.reveal() == "a${s3cret}"
    with pytest.raises(InterpolationResolutionError, match="for an interpolation") as caught:
        OmegaConf.resolve(OmegaConf.create({"db": f"${{hizo.reveal:{secret}}}"}))
    assert "s3cret" not in str(caught.value)
