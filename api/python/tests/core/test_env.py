"""Variables have the same values as under `hizo run`."""

import base64
import json
import os
import runpy
import subprocess
import sys
import types
import warnings

import pytest

import hizo
from harness import BIN, PACKAGE, run
from hizo import _composition
from hizo.testing import Fake

API = PACKAGE.parent
AWKWARD = "p@ss w'o\"r\\d:/?#%\tä"
FILE = r"""
# a comment
PLAIN = two words   # a comment
export EMPTY=
COMMENT= #nothing
export=a#b
SINGLE='$a \n
b' # a comment
DOUBLE="\n\t\"\\\$\q
b"
REFERENCE=@@
URL=postgres://app:{@@}@{@@}/db?x={@@}
JSON={"a": "x{@@}", "b": {@@}}
LIBPQ=host=db password={@@} user='{@@}' dbname=x{@@}
NAMED=a {@@} {@@|raw} {@@|url} {@@|json} {@@|libpq} {@@|pgpass} {@@|shell}
EXPANDED="${PLAIN} ${REFERENCE} ${UNSET:-default} ${URL}"
"""


def under_hizo_run(login, *flags):
    dump = "import json, os; print(json.dumps(dict(os.environ)))"
    return json.loads(run(BIN / "hizo", "run", *flags, "--", sys.executable, "-c", dump, env=login))


@pytest.mark.filterwarnings("ignore:.*bash")
@pytest.mark.parametrize("through_agent", [True, False])
def test_same_values_as_hizo_run(cluster, secret, use, tmp_path, through_agent):
    cluster.put(secret, password=AWKWARD)
    job = cluster.job(secret, "DSN=postgres://{@@#username}:{@@#password}@db".replace("@@", f"hizo://{secret}"))
    login, file = job.direct(), tmp_path / ".env"
    file.write_text(FILE.replace("@@", f"hizo://{secret}#password"))
    expected = under_hizo_run(login, "--pipeline", job.pipeline, "--env-file", file)
    use(job.agent(pipeline=True).env if through_agent else login)

    assert hizo.variables()["password"].version == 2
    assert "password" not in os.environ
    variables = hizo.env() | hizo.load_env(file)
    assert len(variables) == 15
    assert {name: os.environ[name] for name in variables} == {name: expected[name] for name in variables}
    assert os.environ["REFERENCE"] == AWKWARD


@pytest.mark.usefixtures("long_attempts")
def test_an_agent_without_variables_is_an_error(agent):
    with pytest.raises(hizo.Error, match="pipeline: true"):
        hizo.Client(agent=agent.socket, timeout=0.2).env()


def test_an_agent_decrypts(cluster, use, tmp_path):
    job = cluster.job("KEY=encrypted")
    (tmp_path / "key").write_text(cluster.hizo(f"pipeline key {job.pipeline}"))
    encrypted = cluster.hizo(f"pipeline encrypt --pipeline {job.pipeline} --name KEY --key {tmp_path}/key", "hunter2")
    (tmp_path / ".env").write_text(f"KEY={encrypted}")
    use(job.agent().env)
    assert hizo.load_env(tmp_path / ".env")["KEY"].reveal() == "hunter2"


def test_encrypted_variables(cluster, use, tmp_path):
    job = cluster.job("KEY=encrypted")
    (tmp_path / "key").write_text(cluster.hizo(f"pipeline key {job.pipeline}"))
    encrypted = cluster.hizo(f"pipeline encrypt --pipeline {job.pipeline} --name KEY --key {tmp_path}/key", "hunter2")
    use(job.direct())
    with pytest.raises(hizo.Invalid, match="expects encrypted variables in KEY"):
        hizo.env()
    (tmp_path / ".env").write_text(f"KEY={encrypted}")
    assert hizo.load_env(tmp_path / ".env")["KEY"].reveal() == "hunter2"
    os.environ["KEY"] = encrypted
    for _ in range(2):
        hizo.env()
        assert os.environ["KEY"] == "hunter2"


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("hunter2 x", "line 2"),
        ("A='hunter2", "line 2"),
        ("A='a' hunter2", "line 2"),
        ("A=hunter2\xff", "UTF-8"),
        ("A=hunter2\0", "NUL"),
        ("A=${UNSET:?hunter2}", "requires the variable UNSET"),
        ("A=${INHERITED}", "expands a reference"),
        ("A={hizo://ml/db#password}${INHERITED}", "expands a reference"),
        ("A={hizo://ml/db#password}${HALF}//ml/db#password}", "expands a reference"),
        ("A=hizo://ml/db#password\nB=${A}\nA=1", "replaced later"),
        ("A=hizo://ml/db#password\nB={hizo://ml/db#password}${A}", "also expands"),
        ("A=op://hunter2/db/password", "op inject"),
        ("A=hunter2 hizo://ml/db#password", "unresolved"),
        ("A=${hizo://ml/db#password}", "unresolved"),
        ('A="hunter2 {KEY=hizo:v1:AAAA}"', "inside of a text"),
        ("A={hizo://ml/db#password}{KEY=hizo:v1:AAAA}", "inside of a text"),
        ("A={hizo://ml/db#password|hunter2}", "quoting"),
        ("A=hizo-lease://ml/role#password", "lease"),
        ("A=hizo-connect://ml/warehouse", "upstream"),
        ("A=hizo://ml/db#other", "no field"),
    ],
)
def test_a_mistake_sets_nothing_and_shows_no_value(tmp_path, monkeypatch, line, says):
    monkeypatch.setenv("INHERITED", "{hizo://ml/db#password}")
    monkeypatch.setenv("HALF", "{hizo:")
    (tmp_path / ".env").write_text(f"FIRST=1\n{line}\n", encoding="latin-1")
    with Fake({"ml/db": {"password": "hunter2"}}), pytest.raises(hizo.Error, match=says) as caught:
        hizo.load_env(tmp_path / ".env")
    assert "hunter2" not in str(caught.value)
    assert "FIRST" not in os.environ


def test_files_mean_what_they_mean_elsewhere(tmp_path, monkeypatch):
    """The verdicts are those of python-dotenv 1.2.4, Docker Compose 5.5.1 and bash 5.2 (make e2e SUITE=dotenv)."""
    for line in (API / "dotenv/testdata/verdicts.jsonl").read_bytes().splitlines():
        verdict = json.loads(line)
        (tmp_path / ".env").write_bytes(verdict["file"].encode())
        monkeypatch.setattr(os, "environ", {"OUTER": "outer", "BLANK": "", "B": "inherited"})
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            try:
                values = {name: value.reveal() for name, value in hizo.Client().load_env(tmp_path / ".env").items()}
            except hizo.Invalid:
                values = None
        assert verdict["values"] in (None, values), verdict
        assert verdict.get("agree") or caught or values is None, verdict


@pytest.mark.parametrize("file", ["sops.env", "dotenvx.env", "age.bin", "gpg.bin", "gpg.asc", "git-crypt.env", "ansible.yaml"])
def test_encrypted_files_of_other_tools_are_rejected(file):
    with pytest.raises(hizo.Invalid, match="hizo secret import"):
        hizo.load_env(API / "secretfile/testdata/encrypted" / file)


@pytest.mark.parametrize(
    "value",
    [
        "U2FsdGVkX1" + "Ab3/" * 9,
        "AQICAH" + "Ab3/" * 9,
        "{{secrets/scope/key}}",
        "bao:secret/data/db#password",
        "arn:aws:secretsmanager:us-east-1:1:secret:db:pw::",
    ],
)
def test_ciphertext_and_references_of_other_tools_are_rejected(tmp_path, value):
    """The samples follow the manuals of OpenSSL, AWS KMS, Databricks, Bank-Vaults and Amazon ECS."""
    (tmp_path / ".env").write_text(f"A={value}")
    with pytest.raises(hizo.Invalid, match="another tool"):
        hizo.load_env(tmp_path / ".env")


def test_variables_of_bash_cause_warnings(tmp_path, monkeypatch):
    """bash 5.2 sets variables such as HOSTNAME itself, so ${HOSTNAME:-x} is "x" only in other programs."""
    names = subprocess.check_output(["bash", "--norc", "-c", ":; compgen -v"], env={}, stdin=subprocess.DEVNULL, text=True)
    monkeypatch.setattr(os, "environ", {})
    for name in names.split():
        (tmp_path / ".env").write_text(f"A=${{{name}:-x}}")
        with pytest.warns(UserWarning, match="bash sets"):
            hizo.Client().load_env(tmp_path / ".env")


@pytest.mark.filterwarnings("ignore")
def test_login_credentials_are_not_expanded(tmp_path, monkeypatch):
    credentials = {"HIZO_SECRET_ID": "a", "ACTIONS_ID_TOKEN_REQUEST_TOKEN": "b", "COPY": "hizo_" + "c" * 49}
    claims = base64.urlsafe_b64encode(b'{"aud":["hizo:00ff"] }').decode().rstrip("=")
    credentials |= {"CI_JWT": f"e30.{claims}.c2ln", "BEARER": "b\n"}
    credentials |= {"URL": f"https://ci:e30.{claims}.c2ln@git.example.org/", "IDENTITY_HEADER": "e", "HEADER": "e"}
    client = hizo.Client()
    monkeypatch.setattr(os, "environ", credentials | {"OTHER": "d"})
    (tmp_path / ".env").write_text("".join(["A=", *(f"${{{name}}}" for name in os.environ)]))
    assert client.load_env(tmp_path / ".env")["A"].reveal() == "d"


@pytest.mark.parametrize("name", ["PATH", "LD_PRELOAD", "PYTHONWARNINGS", "XDG_CONFIG_HOME", "MSI_ENDPOINT", "Npm_Config_Git"])
def test_reserved_names_are_rejected(tmp_path, monkeypatch, name):
    """A test in api/name compares the whole list with that of `hizo run`."""
    monkeypatch.setattr(os, "environ", {})
    (tmp_path / ".env").write_text(f"PYTHONUNBUFFERED=1\nXDG_CACHE_HOME=x\n{name}=x")
    with pytest.raises(hizo.Invalid, match=f"{name} decides"):
        hizo.Client().load_env(tmp_path / ".env")


@pytest.mark.parametrize("typo", ["hizo:/ml/db#password", "hizo_lease://ml/role#username", "hizo-connect:/ml/warehouse"])
def test_mistyped_reference_causes_a_warning(tmp_path, monkeypatch, typo):
    monkeypatch.setattr(os, "environ", {})
    (tmp_path / ".env").write_text(f"A=hizo:/var/lib/hizo\nB={typo}")
    with pytest.warns(UserWarning, match=r"env: line 2 \(B\): the value looks like a reference"):
        hizo.Client().load_env(tmp_path / ".env")


def test_mistyped_reference_beside_another_is_rejected():
    with pytest.raises(hizo.Invalid, match="would stay unresolved"):
        _composition.fill("A", "x{hizo://ml/db#user}:{hizo:/ml/db#password}", lambda _: hizo.Secret("u", 1, b"u"))


def test_metaflow_sets_no_reserved_variable(monkeypatch):
    """The provider needs only a base class from Metaflow. tests/tools/test_ml_tools.py runs the real one."""
    monkeypatch.setitem(sys.modules, "metaflow.plugins.secrets", types.SimpleNamespace(SecretsProvider=object))
    provider = runpy.run_path(PACKAGE / "src/metaflow_extensions/hizo/plugins/hizo_secrets.py")["HizoSecretsProvider"]()
    with Fake({"ml/db": {"password": "one", "LD_PRELOAD": "x"}}):
        with pytest.warns(UserWarning, match="LD_PRELOAD"):
            assert provider.get_secret_as_dict("ml/db") == {"password": "one"}
        assert provider.get_secret_as_dict("ml/db#LD_PRELOAD") == {"LD_PRELOAD": "x"}


def test_notebook_shows_names_and_versions(cluster, secret, job, tmp_path):
    cluster.put(secret, password="hunter2")
    (tmp_path / ".env").write_text(f"A=hizo://{secret}#password")
    cells = ["%load_ext hizo", "%hizo", "%hizo env", "%hizo load_env", f"%hizo B={secret}#password", "import hizo, os"]
    cells += [
        "assert os.environ['A'] == os.environ['B'] == os.environ['password'] == 'hunter2'",
        f"display(hizo.fields('{secret}'))",
    ]
    env = job.direct() | {"IPYTHONDIR": str(tmp_path)}
    assert run(
        sys.executable, "-m", "IPython", "--no-term-title", "-c", "\n".join(cells), env=env, cwd=tmp_path
    ).splitlines() == [
        f"{secret}@2",
        "password = <secret password@2>",
        "username = <secret username@2>",
        f"A = <secret {secret}#password@2>",
        f"B = <secret {secret}#password@2>",
        f"<secret {secret}@2: password, username>",
    ]
