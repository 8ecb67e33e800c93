"""Each preset of the option allow covers its client's ordinary use, and no call that issues keys or administers."""

import contextlib
import http.client
import http.server
import json
import os
import re
import sys
import threading
import zipfile
from pathlib import Path
from urllib.parse import urlsplit

import anthropic
import openai
import pytest
from passlib.apache import HtpasswdFile

from fixtures import HOST, Run, canary, options, pipeline
from harness import BIN, PATIENCE, Process, free_port, run, unique

SCRIPTS = Path(sys.executable).parent


def plain_upstream(cluster, port, allow, key, path="", **other):
    name = unique("ml/preset")
    cluster.put(name, token=key)
    flags = options(url=f"http://{HOST}:{port}{path}", tls="disable", allow=allow, **other)
    cluster.hizo(f"upstream put {name} --kind http --secret {name} {flags}")
    return name


def run_job(cluster, variables, *argv, cwd=None, **env):
    """Runs a command under `hizo run`. It must succeed without a denied request, also one that the client hides."""
    with Process(BIN / "hizo", "run", "--", *argv, env=pipeline(cluster, **variables).direct() | env, cwd=cwd) as job:
        code, err = job.process.wait(5 * PATIENCE), job.err.read_text()
        assert code == 0, err[-5000:]
        assert "does not allow" not in err
        assert "denied" not in err, err[-5000:]


def status(base, method, path):
    url = urlsplit(base)
    with contextlib.closing(http.client.HTTPConnection(url.netloc, timeout=PATIENCE)) as connection:
        connection.request(method, url.path + path)
        return connection.getresponse().status


def serving(port):
    with contextlib.suppress(OSError):
        return status(f"http://{HOST}:{port}", "GET", "/health")


@contextlib.contextmanager
def stub(respond):
    """Yields the port of a server. respond(method, path, body) returns a JSON value, or bytes and headers."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def log_message(self, *_):
            pass

        def do_GET(self):
            result = respond(self.command, self.path.partition("?")[0], self.rfile.read(int(self.headers["Content-Length"] or 0)))
            if not isinstance(result, tuple):
                result = json.dumps(result).encode(), {"Content-Type": "application/json"}
            self.send_response(200)
            for header in (result[1] | {"Content-Length": len(result[0])}).items():
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else result[0])

        do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_GET

    with http.server.ThreadingHTTPServer((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


def endpoints(package):
    """Returns "METHOD PATH" of all calls and WebSockets in the source of an SDK."""
    found = set()
    for file in Path(package.__file__).parent.glob("resources/**/*.py"):
        source = file.read_text()
        calls = re.findall(r'self\._(get|post|put|patch|delete)(?:_api_list)?\(\s*(?:path_template\(\s*)?f?"([^"?]+)', source)
        calls += [("get", path) for path in re.findall(r'rstrip\(b"/"\)\s*\+ (?:b|path_template\()"([^"]+)', source)]
        found |= {f"{method.upper()} {re.sub('{.*?}', 'id', path)}" for method, path in calls}
    return found


# Each call of openai 3.76.1 and anthropic 2.25.0 is allowed unless it is listed here. A newer SDK with a new resource
# fails this test until that resource is classified.
OMITTED = {
    openai: r"\w+ /(organization|projects|vaults|webhook_\w+|agents|chatkit|safety|decisions|content_provenance_checks)\b.*"
    r"|\w+ /(audio/voice|fine_tuning/checkpoints/).*|POST /realtime/(.*client_secrets|.*sessions)|DELETE /models/id",
    anthropic: r"\w+ /v1/(organizations|compliance|vaults|tunnels|user_profiles|agents|sessions|environments|deployment\w+"
    r"|dreams|memory_stores)\b.*",
}


@pytest.mark.parametrize(("package", "path"), [(openai, "/v1"), (anthropic, "")], ids=["openai", "anthropic"])
def test_every_call_of_an_sdk(cluster, package, path):
    calls = endpoints(package)
    assert len(calls) > 100
    with stub(lambda *_: {}) as port:
        upstream = plain_upstream(cluster, port, package.__name__, canary(), path)
        with Run(pipeline(cluster, URL=upstream)) as job:
            denied = {call for call in calls if status(job["URL"], *call.split()) == 403}
    assert denied == {call for call in calls if re.fullmatch(OMITTED[package], call)}


def test_openai_and_anthropic(cluster):
    messages = [{"role": "user", "content": "a"}]
    with stub(lambda *_: {"id": "a", "data": [], "output": []}) as port:
        first = plain_upstream(cluster, port, "openai", canary(), "/v1")
        second = plain_upstream(cluster, port, "anthropic", canary(), auth="header:x-api-key")
        with Run(pipeline(cluster, A=first, B=second)) as job:
            with openai.OpenAI(base_url=job["A"], api_key="any", max_retries=0) as client:
                client.chat.completions.create(model="a", messages=messages)
                client.responses.create(model="a", input="a")
                client.models.retrieve("acme/a")
                file = client.files.create(file=b"{}", purpose="batch")
                client.batches.create(input_file_id=file.id, endpoint="/v1/responses", completion_window="24h")
                with pytest.raises(openai.PermissionDeniedError):
                    client.realtime.client_secrets.create()
            with anthropic.Anthropic(base_url=job["B"], api_key="any", max_retries=0) as client:
                client.messages.create(model="a", max_tokens=1, messages=messages)
                client.messages.count_tokens(model="a", messages=messages)
                client.messages.batches.retrieve("a")
                client.beta.files.upload(file=b"a")
                client.models.list()
            assert status(job["B"], "GET", "/v1/messages/batches/a/results") == 200  # the SDK takes this URL from a response


HUB_JOB = """
from huggingface_hub import HfApi, HfFileSystem, snapshot_download

api = HfApi()
for kind, repo in ("model", "acme/a"), ("model", "gpt2"), ("dataset", "acme/a"):
    for revision in "main", "refs/pr/1":
        assert open(snapshot_download(repo, repo_type=kind, revision=revision, force_download=True) + "/a.txt").read() == "hello"
    assert api.list_repo_files(repo, repo_type=kind) == ["a.txt"]
    api.get_paths_info(repo, "a.txt", repo_type=kind)
assert HfFileSystem().cat("acme/a/a.txt") == b"hello"
api.whoami(), api.auth_check("acme/a"), api.list_repo_refs("acme/a"), list(api.list_models())
for kind in "model", "dataset":
    api.create_repo("acme/a", repo_type=kind)
    api.upload_file(repo_id="acme/a", repo_type=kind, path_in_repo="README.md", path_or_fileobj=b"card")
    api.create_branch("acme/a", repo_type=kind, branch="b"), api.create_tag("acme/a", repo_type=kind, tag="t")
"""


def test_huggingface(cluster, tmp_path):
    """snapshot_download of huggingface_hub 2.8.0 needs /api/models/OWNER/NAME/revision/main. If that is denied and one file
    is cached, it returns an incomplete folder without an error."""
    commit, file = "c" * 40, {"type": "file", "path": "a.txt", "size": 5, "oid": "a" * 40}

    def hub(method, path, body):
        if "/resolve/" in path:
            return b"hello", {"X-Repo-Commit": commit, "ETag": f'"{file["oid"]}"'}
        if "/tree/" in path or "/paths-info/" in path:
            return [file]
        if path.endswith("/objects/batch"):  # the server has the objects already
            return {"objects": json.loads(body)["objects"]}
        if path == "/api/models":
            return []
        url = "https://huggingface.co/acme/a"
        return (
            {"id": "acme/a", "sha": commit, "siblings": [{"rfilename": "a.txt"}], "branches": [], "converts": [], "tags": []}
            | {"files": [{"path": "README.md", "uploadMode": "lfs", "shouldIgnore": False}]}
            | {"url": url, "commitUrl": f"{url}/commit/{commit}", "commitOid": commit}
        )

    with stub(hub) as port:
        upstream = plain_upstream(cluster, port, "huggingface", canary())
        variables = {"HF_ENDPOINT": upstream, "HF_TOKEN": f"{upstream}#pass"}
        run_job(cluster, variables, sys.executable, "-c", HUB_JOB, HF_HOME=str(tmp_path), HF_HUB_DISABLE_XET="1")
        with Run(pipeline(cluster, URL=upstream)) as job:
            for repo in "models/acme/a", "models/gpt2", "datasets/squad":
                for call in "xet-read-token", "xet-read-token/main", "xet-write-token/main", "jwt", "settings":
                    assert status(job["URL"], "GET", f"/api/{repo}/{call}") == 403
            for call in "GET /api/settings/webhooks", "POST /api/credentials/revoke", "POST /oauth/token", "POST /api/jobs/acme":
                assert status(job["URL"], *call.split()) == 403


MLFLOW_JOB = """
import mlflow, mlflow.genai, pandas
from mlflow.server.auth import routes
from sklearn.dummy import DummyClassifier

client = mlflow.MlflowClient()
mlflow.set_experiment("a")
with mlflow.start_run(tags={"a": "b"}) as run:
    mlflow.log_params({"a": 1}), mlflow.log_metric("loss", 1.0), mlflow.log_text("hello", "notes/a.txt")
    mlflow.log_input(mlflow.data.from_pandas(pandas.DataFrame({"a": [1]})))
    model = DummyClassifier().fit([[0]], [7])
    mlflow.sklearn.log_model(model, name="m", registered_model_name="m", pip_requirements=[], serialization_format="cloudpickle")
    mlflow.trace(lambda: 1)()
assert [m.value for m in client.get_metric_history(run.info.run_id, "loss")] == [1.0]
assert mlflow.artifacts.load_text(run.info.artifact_uri + "/notes/a.txt") == "hello"
assert len(mlflow.search_runs()) == len(mlflow.search_logged_models()) == len(client.search_model_versions()) == 1
client.set_registered_model_alias("m", "best", "1")
assert list(mlflow.sklearn.load_model("models:/m@best").predict([[0]])) == [7]
mlflow.flush_trace_async_logging()
assert mlflow.get_trace(mlflow.get_last_active_trace_id()).data.spans and len(mlflow.search_traces()) == 1
mlflow.genai.register_prompt("p", "{{a}}"), mlflow.genai.load_prompt("prompts:/p/1")
client.delete_run(run.info.run_id)
print(*(path for path in vars(routes).values() if isinstance(path, str) and path.startswith("/api/")), file=open("routes", "w"))
"""


def test_mlflow(cluster, tmp_path):
    """In MLflow 3.18.2, log_model needs /api/2.0/mlflow/logged-models, and get_metric_history needs metrics/get-history."""
    port, key = free_port(), canary()
    env = {"MLFLOW_DISABLE_TELEMETRY": "true", "MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false"}
    login = {"MLFLOW_AUTH_ADMIN_PASSWORD": key, "MLFLOW_FLASK_SERVER_SECRET_KEY": canary()}
    flags = f"server --app-name basic-auth --workers 1 --port {port} --backend-store-uri sqlite:///mlflow.db"
    with Process(SCRIPTS / "mlflow", *flags.split(), env=env | login, cwd=tmp_path) as server:
        server.until(lambda: serving(port))
        upstream = plain_upstream(cluster, port, "mlflow", key, auth="basic", user="admin")
        assert "The login works" in cluster.hizo(f"upstream check {upstream}")
        run_job(cluster, {"MLFLOW_TRACKING_URI": upstream}, sys.executable, "-c", MLFLOW_JOB, cwd=tmp_path, **env)
        routes = [path for path in (tmp_path / "routes").read_text().split() if re.search("user|role|permission", path)]
        assert len(routes) > 10
        routes += ["/api/2.0/mlflow/experiments/permissions/create", "/api/2.0/mlflow/webhooks", "/graphql"]
        routes += ["/api/3.0/mlflow/gateway/secrets/get", "/api/3.0/mlflow/workspaces"]
        with Run(pipeline(cluster, URL=upstream)) as job:
            for path in routes:
                assert {status(job["URL"], method, re.sub("<.*?>", "a", path)) for method in ("GET", "POST", "PATCH")} == {403}


def test_pypi(cluster, tmp_path):
    """pypiserver 2.4.3 serves the index below /simple, and the files below /packages."""
    port, key = free_port(), canary()
    with zipfile.ZipFile(tmp_path / "demo-1.0+cpu-py3-none-any.whl", "w") as wheel:
        wheel.writestr("demo.py", "")
        wheel.writestr("demo-1.0+cpu.dist-info/METADATA", "Metadata-Version: 2.1\nName: demo\nVersion: 1.0+cpu\n")
        wheel.writestr("demo-1.0+cpu.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("demo-1.0+cpu.dist-info/RECORD", "")
    users = HtpasswdFile(tmp_path / "users", new=True)
    users.set_password("hizo", key)
    users.save()
    flags = f"run -i {HOST} -p {port} -P users -a list,download,update --disable-fallback ."
    with Process(SCRIPTS / "pypi-server", *flags.split(), cwd=tmp_path) as server:
        server.until(lambda: serving(port))
        upstream = plain_upstream(cluster, port, "pypi", key, auth="basic")
        script = f"""index=http://job:$PASS@{HOST}:$PORT/simple
            {SCRIPTS}/pip --isolated --disable-pip-version-check install --no-cache-dir -i $index --target pip demo
            {SCRIPTS}/uv --no-config --no-cache pip install -p {sys.executable} --default-index $index --target uv demo"""
        run_job(cluster, {"PASS": f"{upstream}#pass", "PORT": f"{upstream}#port"}, "sh", "-ec", script, cwd=tmp_path)
        with Run(pipeline(cluster, URL=upstream)) as job:
            assert status(job["URL"], "POST", "/") == 403  # uploads and removes packages
    assert len(list(tmp_path.glob("*/demo.py"))) == 2


@pytest.mark.parametrize(("base", "rest"), [("/own.git", ""), ("", "/group/subgroup/deep.git")])
def test_git(cluster, api, tmp_path, base, rest):
    """Git 2.39 with git http-backend. The upstream is one repository, or a whole server."""
    run("git", "init", "--bare", "-b", "main", f"{cluster.dir}{base}{rest}")
    script = f"""git init -b main; git -c user.name=Job -c user.email=job@example.org commit --allow-empty -m First
        git push $URL{rest} main; git clone --depth 1 $URL{rest} clone; git -C clone -c protocol.version=0 pull"""
    upstream = api.upstream(f"/git{base}", "git", auth="basic", user="git")
    run_job(cluster, {"URL": upstream}, "sh", "-ec", script, cwd=tmp_path, GIT_CONFIG_GLOBAL=os.devnull)


def test_all_denied_requests_are_listed(cluster, api, tmp_path):
    """One run shows all rules that are missing, although single failures are reported only every ten seconds."""
    upstream = api.upstream("/v1", "anthropic, GET /open/**")
    script = 'for path in b a "b?c=d" open/e; do curl -s "$URL/$path"; done; curl -s -d "" "$URL/a"'
    login = pipeline(cluster, URL=upstream).direct()
    (tmp_path / "agent").write_text(json.dumps({"pipeline": True, "command": {"argv": ["sh", "-c", script]}}))
    for argv in ["run", "--", "sh", "-c", script], ["agent", "--config", tmp_path / "agent"]:
        with Process(BIN / "hizo", *argv, env=login) as job:
            assert job.process.wait(PATIENCE) == 0
            assert f"of {upstream} denied these requests: GET /a, GET /b, POST /a" in job.err.read_text()
