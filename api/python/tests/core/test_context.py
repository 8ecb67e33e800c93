"""Contexts and the project file, as the command line writes them."""

import os
import shlex
import time

import pytest

import hizo
from harness import BIN, run, unique


@pytest.fixture
def project(cluster, secret, use, tmp_path, monkeypatch):
    """A user has logged in, and works in a subdirectory of a project. Returns the project file."""
    user, pipeline = unique("carol"), unique("ml/project")
    cluster.hizo(f"user create {user} --password-stdin", "a long password")
    cluster.hizo(f"pipeline create {pipeline}")
    cluster.hizo(f"pipeline env set {pipeline} PASSWORD=hizo://{secret}#password")
    cluster.hizo(f"pipeline allow {pipeline} user/{user}")
    use({"HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path)})
    (tmp_path / "src").mkdir()
    run(BIN / "hizo", "context", "init", pipeline, env=cluster.admin_env, cwd=tmp_path)
    run(
        BIN / "hizo",
        *shlex.split(f"login --user {user} --password-stdin --yes --context lab"),
        stdin="a long password",
        cwd=tmp_path,
    )
    monkeypatch.chdir(tmp_path / "src")
    return tmp_path / ".hizo.yaml"


def test_a_project_file_selects_a_context_and_nothing_more(project, secret, cluster, capsys):
    def get(text, **settings):
        project.write_text(text)
        with hizo.Client(**settings) as client:
            return client.get(f"{secret}#password").reveal()

    original = project.read_text()
    _, addrs, pipeline, ca = original.splitlines()
    assert get(original) == "one"
    assert not capsys.readouterr().err  # the login has shown the file
    assert get(f"cluster: 127.0.0.1:1\n{ca}\n{pipeline}") == "one"  # the addresses are those of the context
    notice = capsys.readouterr().err
    assert "names the cluster 127.0.0.1:1" in notice
    assert f"using the context lab at {cluster.admin_env['HIZO_ADDRS']}" in notice
    with pytest.raises(hizo.Invalid, match="cannot choose where"):  # the project's context is not the default
        get(original, token_file=cluster.admin_env["HIZO_TOKEN_FILE"])
    run(BIN / "hizo", "context", "use", "lab")
    assert get(f"---\r\ncluster: 'lab' # comment\r\n{pipeline}\r\n") == get(pipeline) == "one"
    for text, message in {
        "cluster: 127.0.0.1:1": "have not logged in",
        f"{addrs}\nca: AAAA": "another CA",
        "cluster: ../lab": "line 1 of '",
        "cluster: lab\ncluster: lab": "line 2 of '",
        "command: touch x": "line 1 of '",
        "pipeline: a/b\x1b[2J": "line 1 of '",
    }.items():
        with pytest.raises(hizo.Invalid, match=message):
            get(text)

    # A context for the other CA does not let the file name this cluster.
    (evil := project.parent / "hizo/contexts/evil").mkdir()
    (evil / "ca.pem").write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    (evil / "addrs").write_text("127.0.0.1:1\n")
    for text in f"{addrs}\nca: AAAA", "cluster: lab\nca: AAAA":
        with pytest.raises(hizo.Invalid, match="context lab, but another CA"):
            get(text)
    (evil / "addrs").write_text(cluster.admin_env["HIZO_ADDRS"].replace(",", "\n"))
    with pytest.raises(hizo.Invalid, match="different CAs"):
        get(addrs)
    run(BIN / "hizo", "context", "delete", "evil")

    # Only the first request in the second half of the token's lifetime renews it.
    renewal = project.parent / "hizo/contexts/lab/renewal"
    os.utime(renewal, (0, due := int(time.time()) - 5 * 3600))
    assert get(original) == "one"
    assert (renewed := renewal.stat().st_mtime) > due
    assert get(original) == "one"
    assert renewal.stat().st_mtime == renewed


def test_errors_escape_the_path_of_the_project(use, tmp_path, monkeypatch):
    use({"HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path)})
    (folder := tmp_path / "a\x1b[2J").mkdir()
    monkeypatch.chdir(folder)
    for text in "cluster: lab", "command: x", "#" * 20_000:
        (folder / ".hizo.yaml").write_text(text)
        with pytest.raises(hizo.Invalid, match=r"a\\x1b"), hizo.Client() as client:
            client.get("ml/db#password")


def test_the_first_login_reaches_a_running_process(cluster, secret, use, tmp_path):
    user, pipeline = unique("carol"), unique("ml/project")
    cluster.hizo(f"user create {user} --password-stdin", "a long password")
    cluster.hizo(f"pipeline create {pipeline}")
    cluster.hizo(f"pipeline env set {pipeline} PASSWORD=hizo://{secret}#password")
    cluster.hizo(f"pipeline allow {pipeline} user/{user}")
    settings = {name: cluster.admin_env[name] for name in ("HIZO_ADDRS", "HIZO_CACERT")}
    use(settings | {"HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path)})
    with hizo.Client(pipeline=pipeline) as client:
        with pytest.raises(hizo.Error, match="hizo login"):
            client.get(f"{secret}#password")
        run(BIN / "hizo", "login", "--user", user, "--password-stdin", stdin="a long password")
        assert client.get(f"{secret}#password").reveal() == "one"
