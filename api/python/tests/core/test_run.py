"""The package and a nested `hizo run` use the socket of the enclosing run."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

import pytest

import hizo
from harness import BIN, PATIENCE, Process, run, unique, until

HIZO = BIN / "hizo"
# `hizo run` replaces itself with the command, or stays its parent.
both_ways = pytest.mark.parametrize("way", [(), ("--mask",)], ids=["exec", "parent"])


@contextlib.contextmanager
def inside(login, *flags):
    """Starts a run, and yields the environment that its command has for Hizo."""
    with Process(HIZO, "run", *flags, "--", "sh", "-c", 'echo "$HIZO_AGENT"; exec sleep 600', env=login) as process:
        process.until(lambda: process.out.read_text().endswith("\n"))
        path = Path(process.out.read_text().strip())
        assert (path.stat().st_mode & 0o777, path.parent.stat().st_mode & 0o777) == (0o600, 0o700)
        yield {"HIZO_AGENT": str(path)}
    until(lambda: not path.parent.exists())


def denied(call):
    try:
        call()
    except hizo.Denied:
        return True
    return False


@both_ways
def test_one_login_until_it_is_revoked(cluster, secret, use, tmp_path, way):
    job = cluster.job(secret, f"DSN=x://{{hizo://{secret}#password}}@db")
    cluster.hizo(f"workload secret-id {job.name} --out {tmp_path}/id")
    login = ["--login-workload", job.name, "--secret-id-file", tmp_path / "id"]
    with inside(cluster.admin_env, *login, *way) as env:
        use(env)
        assert hizo.get(f"{secret}#password").reveal() == "one"
        assert hizo.variables()["DSN"].reveal() == "x://one@db"
        follower = hizo.follow(secret)
        cluster.put(secret, password="two")
        until(lambda: follower.current()["password"].reveal() == "two")
        assert run(HIZO, "run", "--pipeline", job.pipeline, "--", "printenv", "password").strip() == "two"
        assert run(HIZO, "run", "-e", f"A=hizo://{secret}#username", "--", "printenv", "A").strip() == "app"
        with pytest.raises(AssertionError, match="does not run this pipeline"):
            run(HIZO, "run", "--pipeline", "ml/other", "--", "true")

        cluster.hizo(f"workload disable {job.name}")
        for call in (lambda: hizo.get(f"{secret}#password"), hizo.variables, follower.current):
            until(lambda call=call: denied(call))
        use({})


@both_ways
def test_no_more_than_the_run_has(cluster, secret, use, way):
    other = unique("ml/other")
    cluster.put(other, key="k")
    cluster.put(secret, password="two")
    login = cluster.job(secret, other).direct()
    with inside(login, "-e", f"URL=x://{{hizo://{secret}#password}}@db", *way) as env:
        Path(login["HIZO_TOKEN_FILE"]).write_text("another identity")
        use(env)
        assert list(hizo.fields(secret)) == ["password"]
        assert list(hizo.available()) == [secret]
        assert {name: value.reveal() for name, value in hizo.variables().items()} == {"URL": "x://two@db"}
        for reference in (f"{other}#key", f"{secret}#username", f"{secret}#password@1"):
            with pytest.raises((hizo.Denied, hizo.NotFound)):
                hizo.get(reference)
            with pytest.raises(AssertionError, match="does not have"):
                run(HIZO, "run", "-e", f"A=hizo://{reference}", "--", "true")
        assert denied(lambda: hizo.follow(other))
        with pytest.raises(AssertionError, match="does not run this pipeline"):
            run(HIZO, "run", "--pipeline", "--", "true")
    assert denied(hizo.variables)


def test_encrypted_variables(cluster, use, tmp_path):
    job = cluster.job("KEY=encrypted")
    (tmp_path / "key").write_text(cluster.hizo(f"pipeline key {job.pipeline}"))
    encrypt = f"pipeline encrypt --pipeline {job.pipeline} --name KEY --key {tmp_path}/key"
    first, second = (cluster.hizo(encrypt, value).strip() for value in ("first", "second"))
    login = job.direct()
    (tmp_path / "second").write_text(f"KEY={second}")
    with inside(login, "--pipeline", "-e", f"KEY={first}") as env:
        use(env)
        assert run(HIZO, "run", "--", "printenv", "KEY").strip() == "first"
        assert hizo.load_env(tmp_path / "second")["KEY"].reveal() == "second"
    with inside(login, "-e", f"KEY={first}") as env:
        use(env)
        assert denied(lambda: hizo.load_env(tmp_path / "second"))


@pytest.mark.parametrize(
    "flags",
    [
        ["--no-pipeline"],  # fetches nothing, so it does not log in
        ["--no-socket"],
        ["--no-socket", "--pristine"],
        ["--no-socket", "--", HIZO, "run", "--no-pipeline", "--pristine"],
        ["--", HIZO, "run", "--no-pipeline", "--pristine"],
    ],
)
def test_no_socket_does_not_change_identity(job, secret, flags):
    login = job.direct()
    code = f"import hizo; hizo.Client(addrs={login['HIZO_ADDRS']!r}, cacert={login['HIZO_CACERT']!r}).available()"
    with pytest.raises(AssertionError, match="another identity"):
        run(HIZO, "run", *flags, "--", sys.executable, "-c", code, env=login)


@pytest.mark.parametrize("how", ["--context", "--addrs", "HIZO_CONTEXT", "HIZO_ADDRS", "HIZO_CACERT", "project"])
def test_another_cluster_is_rejected(job, secret, tmp_path, how):
    login = job.direct()
    staging = tmp_path / "hizo/contexts/staging"
    staging.mkdir(parents=True)
    (staging / "addrs").write_text("staging.invalid:1\n")
    (staging / "ca.pem").write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    (tmp_path / ".hizo.yaml").write_text("cluster: staging\n")
    value = {"context": "staging", "addrs": "staging.invalid:1", "cacert": str(staging / "ca.pem")}.get(
        how.lower().split("_")[-1].strip("-")
    )
    flags = [how, value] if how.startswith("--") else []
    commands = [
        [HIZO, "run", *flags, "-e", f"A=hizo://{secret}#password", "--", "true"],
        [HIZO, "run", *flags, "--no-pipeline", "true"],
    ]
    commands += [] if flags else [[sys.executable, "-c", "import hizo; hizo.available()"]]
    with inside(login) as env:
        env |= {"XDG_CONFIG_HOME": str(tmp_path)} | ({how: value} if how.startswith("HIZO") else {})
        for command in commands:
            with pytest.raises(AssertionError, match="uses another cluster"):
                run(*command, env=env, cwd=tmp_path if how == "project" else None)


@pytest.mark.parametrize("env", [{}, {"HIZO_ADDRS": "staging.invalid:1"}], ids=["project", "variable"])
def test_flags_of_the_outer_run_override_inherited_settings(job, tmp_path, env):
    login = job.direct()
    (tmp_path / ".hizo.yaml").write_text("cluster: staging\n")
    flags = ["--addrs", login["HIZO_ADDRS"], "--cacert", login["HIZO_CACERT"], "--token-file", login["HIZO_TOKEN_FILE"]]
    python = [sys.executable, "-c", "import hizo; assert hizo.available()"]
    run(HIZO, "run", *flags, "--", HIZO, "run", "--", *python, env=env | {"XDG_CONFIG_HOME": str(tmp_path)}, cwd=tmp_path)


def test_overrides_of_a_nested_run_stay(job, secret, tmp_path):
    (tmp_path / "env").write_text("username=literal")
    nested = [
        HIZO,
        "run",
        "--",
        HIZO,
        "run",
        "-e",
        f"password=x {{hizo://{secret}#username}}",
        "--env-file",
        tmp_path / "env",
        "--",
    ]
    login, show = job.direct(), 'echo "$password,$username"'
    python = f"import hizo, os; assert hizo.env()['password'].reveal() == 'x app'; os.system({show!r})"
    assert run(*nested, sys.executable, "-c", python, env=login) == "x app,literal"
    assert run(*nested, HIZO, "run", "--", "sh", "-c", show, env=login) == "x app,literal"
    assert run(*nested, HIZO, "run", "--", sys.executable, "-c", python, env=login) == "x app,literal"


def test_a_nested_run_can_drop_the_socket(job):
    nested = [HIZO, "run", "--", HIZO, "run", "--no-socket", "--no-pipeline", "--"]
    assert run(*nested, "sh", "-c", 'echo "$HIZO_AGENT,${HIZO_NO_SAVED_LOGIN:+1}"', env=job.direct()) == ",1"


def test_a_nested_run_without_a_socket_does_not_change_identity(job):
    login = job.direct()
    nested = [HIZO, "run", "--no-socket", "--", HIZO, "run"]
    with pytest.raises(AssertionError, match="another identity"):
        run(*nested, "--", "true", env=login)
    run(*nested, "--token-file", login["HIZO_TOKEN_FILE"], "--", "true", env=login)


def test_commands_do_not_use_the_saved_login_of_another_identity(cluster, job, tmp_path):
    saved = {"XDG_CONFIG_HOME": str(tmp_path)}
    flags = ["--addrs", cluster.admin_env["HIZO_ADDRS"], "--cacert", cluster.admin_env["HIZO_CACERT"], "--user", "admin"]
    password = Path(cluster.admin_env["HIZO_TOKEN_FILE"]).with_name("admin.password").read_text()
    run(HIZO, "login", *flags, "--password-stdin", stdin=password, env=saved)
    cluster.hizo(f"pipeline allow {job.pipeline} user/admin")
    whoami = [HIZO, "run", "--pipeline", job.pipeline, "--", HIZO, "whoami"]
    assert "user/admin" in run(*whoami, env=saved)
    with pytest.raises(AssertionError, match="another identity"):
        run(*whoami, env=saved | job.direct())
    for command in ["logout", "--force"], ["login", "--user", "admin", "--password-stdin"]:
        with pytest.raises(AssertionError, match="another identity"):
            run(HIZO, "run", "--", HIZO, *command, stdin=password, env=saved | job.direct())
    assert "user/admin" in run(HIZO, "whoami", env=saved)


def test_the_context_of_a_run_is_that_of_its_children(cluster, job, secret, tmp_path):
    saved, user = {"XDG_CONFIG_HOME": str(tmp_path)}, unique("dave")
    cluster.hizo(f"user create {user} --password-stdin", "a long password")
    cluster.hizo(f"pipeline allow {job.pipeline} user/{user}")
    flags = ["--addrs", cluster.admin_env["HIZO_ADDRS"], "--cacert", cluster.admin_env["HIZO_CACERT"], "--password-stdin"]
    password = Path(cluster.admin_env["HIZO_TOKEN_FILE"]).with_name("admin.password").read_text()
    run(HIZO, "login", *flags, "--context", "first", "--user", "admin", stdin=password, env=saved)
    run(HIZO, "login", *flags, "--context", "second", "--user", user, stdin="a long password", env=saved)
    outer = [HIZO, "run", "--context", "second", "--pipeline", job.pipeline, "--"]
    assert f"user/{user}" in run(*outer, HIZO, "whoami", env=saved)
    python = [sys.executable, "-c", f"import hizo; hizo.get('{secret}#password')"]
    for command in [HIZO, "run", "--", "true"], python:
        run(*outer, *command, env=saved)
        with pytest.raises(AssertionError, match="does not use the login"):
            run(*outer, "env", "HIZO_CONTEXT=first", *command, env=saved)


def test_a_template_directory_warns_of_references_in_other_formats(job, secret, tmp_path):
    (tmp_path / "train.gin").write_text(f'password = "hizo://{secret}#password"')
    (tmp_path / "notes.txt").write_text("no reference")
    output = run("sh", "-c", f"{HIZO} run --template DIR={tmp_path} -- true 2>&1", env=job.direct())
    assert "train.gin are not resolved" in output
    assert "notes.txt" not in output


def test_a_nested_run_keeps_the_mask_in_python(job):
    nested = [HIZO, "run", "--mask", "--", HIZO, "run", "--pristine", "--"]
    assert run(*nested, "/bin/sh", "-c", "echo $HIZO_MASK $HIZO_MASK_VARIABLES", env=job.direct()) == "1 password username"


def test_a_run_with_its_own_login_hides_an_inherited_agent(job):
    show = [HIZO, "run", "--no-socket", "--", "sh", "-c", 'echo "$HIZO_AGENT,$HIZO_NO_SAVED_LOGIN"']
    first, second = (run(*show, env=job.direct() | {"HIZO_AGENT": "/run/other.sock"}) for _ in range(2))
    assert first.startswith(",")
    assert first != second  # a pickle from one run does not bring its login into the other


@pytest.mark.parametrize("socket", [[], ["--no-socket"]], ids=["socket", "no-socket"])
def test_mask_covers_log_files(cluster, tmp_path, socket):
    secret = unique("ml/mask")
    cluster.put(secret, var="var-one", fil="fil-one", tpl="tpl-one", LR="0.001", PASSWORD="3.14159")
    cluster.put(secret, part="part-one", username="train", doc='{"value": "json-one"}')
    job = cluster.job(secret)
    (tmp_path / "t.json").write_text(f'"hizo://{secret}#tpl"')
    (tmp_path / "env").write_text("".join(f"{n}=hizo://{secret}#{n}\n" for n in ("var", "LR", "PASSWORD")) + "A_KEY=lit-one")
    code = """if True:
        import logging, os, hizo
        logging.basicConfig(filename="log", format="%(message)s")
        logging.error(",".join(os.environ[name] for name in ("var", "A_KEY", "PASSWORD", "LR")))
        logging.error(",".join(open(os.environ[name]).read() for name in ("FIL", "TPL")))
        logging.error("training,part-one,json-one")
        print("training")
    """
    flags = f"--mask --no-pipeline --env-file=env --secret-file=FIL=hizo://{secret}#fil --template=TPL=t.json".split()
    flags += ["-e", f"URL=db://{{hizo://{secret}#username}}/{{hizo://{secret}#part}}", "-e", f"DOC=hizo://{secret}#doc"]
    assert run(HIZO, "run", *flags, *socket, "--", sys.executable, "-c", code, env=job.direct(), cwd=tmp_path) == "training"
    variables, files, parts = (tmp_path / "log").read_text().splitlines()
    assert socket or parts == "training,****,****"
    assert variables == "****,****,****,0.001"
    assert socket or files == '****,"****"'


def test_no_pipeline_limits_the_socket(job, secret, tmp_path):
    (tmp_path / ".hizo.yaml").write_text(f"pipeline: {job.pipeline}\n")
    outer = [HIZO, "run", "--no-pipeline", "-e", f"ONE=hizo://{secret}#password", "--"]
    python = [sys.executable, "-c", f"import hizo; print(*hizo.fields('{secret}'))"]
    assert run(*outer, *python, env=job.direct() | {"XDG_CONFIG_HOME": str(tmp_path)}, cwd=tmp_path) == "password"


def test_the_command_still_replaces_hizo(job, secret):
    check = """if True:
        import os, sys, hizo
        assert hizo.available()
        os.write(int(sys.argv[1]), str(os.getpid()).encode())
        os.close(int(sys.argv[1]))
        sys.stdin.read()
        try:
            os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            sys.exit(7)
    """
    ours, theirs = os.pipe()
    argv = [HIZO, "run", "--", sys.executable, "-c", check, str(theirs)]
    with subprocess.Popen(argv, env=os.environ | job.direct(), pass_fds=[theirs], stdin=subprocess.PIPE) as process:
        os.close(theirs)
        with open(ours) as pipe:
            assert pipe.read() == str(process.pid)  # it ends only if the helper has closed its copy
    assert process.returncode == 7


@pytest.fixture(params=["--secret-file", "--secret-fd", "--template"])
def file_flags(request, secret, tmp_path):
    """Flags that set F to the path of a file with the password."""
    (tmp_path / "a.ini").write_text(f"[a]\nb = hizo://{secret}#password")
    return [request.param, f"F={tmp_path}/a.ini" if request.param == "--template" else f"F=hizo://{secret}#password"]


@both_ways
def test_files_reach_subprocesses(job, file_flags, way):
    check = """if True:
        import multiprocessing, os, pathlib, subprocess
        assert subprocess.check_output('cat "$F"', shell=True).endswith(b"one")
        for method in "spawn", "forkserver":
            with multiprocessing.get_context(method).Pool(1) as pool:
                assert pool.apply(pathlib.Path(os.environ["F"]).read_bytes).endswith(b"one")
    """
    run(HIZO, "run", *file_flags, *way, "--", sys.executable, "-c", check, env=job.direct())


@both_ways
@pytest.mark.skipif(not Path("/proc/thread-self/children").exists(), reason="the kernel does not list children")
def test_processes_that_are_left_behind(job, file_flags, way):
    env = os.environ | job.direct()
    for script, warns in ("exec 3<&0; setsid cat <&3 >/dev/null 2>&1 &", True), ("true", False):
        argv = [HIZO, "run", *file_flags, *way, "--", "sh", "-c", script]
        with subprocess.Popen(argv, env=env, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            assert (b"left processes running" in process.stderr.read()) == warns


DELIVERIES = """
import json, os, pathlib, subprocess, sys, time, hizo
program, prefix, encrypted, watches = sys.argv[1:]

def show(value):  # os.write bypasses the mask of the package
    os.write(1, f"{value[:3]} <{value}>\\n".encode())

def read(name):
    return pathlib.Path(os.environ[name]).read_text()

def changed(get):
    while not get().endswith("-2"):
        time.sleep(0.02)
    return get()

follower = hizo.follow(f"{prefix}/fol#v")
for value in os.environ["VAR"], os.environ["LITERAL_KEY"], read("FIL"), read("DSC"), json.loads(read("TPL"))[0]:
    show(value)
show(hizo.get(f"{prefix}/get#v").reveal())
show(hizo.decrypt("KEY", encrypted).reveal())
show(follower())
subprocess.run([program, "run", "-e", f"A=hizo://{prefix}/run#v", "--", "sh", "-c", 'echo "run <$A>"'], check=True)
os.write(1, b"ready true\\n")
show(changed(follower))
if watches:
    show(changed(lambda: read("FIL")))
    show(changed(lambda: json.loads(read("TPL"))[0]))
else:
    show(changed(lambda: hizo.variables()["env"].reveal()))
"""


@pytest.mark.parametrize("nested", [False, True], ids=["watch", "nested"])
def test_mask_covers_every_delivery(cluster, tmp_path, nested):
    # Each delivery has its own secret, so that no other one masks its value.
    prefix, names = unique("ml/mask"), ("var", "fil", "dsc", "tpl", "get", "fol", "run", "env")
    ref = {name: f"hizo://{prefix}/{name}#v" for name in names}
    for name in names:
        cluster.put(f"{prefix}/{name}", v=f"{name}-1")
    job = cluster.job(*(f"{name}={ref[name]}" for name in names), "KEY=encrypted")
    (tmp_path / "key").write_text(cluster.hizo(f"pipeline key {job.pipeline}"))
    encrypt = f"pipeline encrypt --pipeline {job.pipeline} --name KEY --key {tmp_path}/key"
    (tmp_path / "t.json").write_text(f'["{ref["tpl"]}"]')
    (tmp_path / "env").write_text(f"VAR={ref['var']}\nLITERAL_KEY=lit-1\nDEBUG=true")
    # With --keep-identity, the socket serves all that the pipeline is granted, though the run sets only some of it.
    outer = ["--keep-identity", "-e", f"env={ref['env']}", "--", HIZO, "run"] if nested else ["--keep-identity", "--watch"]
    flags = f"--mask --splay=0s --env-file=env --secret-file=FIL={ref['fil']} --secret-fd=DSC={ref['dsc']} --template=TPL=t.json"
    command = [sys.executable, "-c", DELIVERIES, HIZO, prefix, cluster.hizo(encrypt, "enc-1"), "" if nested else "yes"]
    with Process(HIZO, "run", *outer, *flags.split(), "--", *command, env=job.direct(), cwd=tmp_path) as process:
        process.until(lambda: "ready true" in process.out.read_text())
        changes = ["fol", "env"] if nested else ["fol", "fil", "tpl"]
        for name in changes:
            cluster.put(f"{prefix}/{name}", v=f"{name}-2")
        assert process.process.wait(PATIENCE) == 0, process.err.read_text()
        expected = ["var", "lit", "fil", "dsc", "tpl", "get", "enc", "fol", "run", *changes]
        assert process.out.read_text().replace("ready true\n", "").splitlines() == [f"{name} <****>" for name in expected]
