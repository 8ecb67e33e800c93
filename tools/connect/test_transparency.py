"""Stock clients get through the broker what they would get from the server. api/proxy has the generated cases."""

import bz2
import contextlib
import gzip
import hashlib
import io
import json
import os
import shutil
import sys
import threading
import urllib.error
import urllib.request
import zipfile
from pathlib import Path

import anthropic
import flask
import openai
import pypiserver
import pytest
import websockets.sync.server
import werkzeug.serving
from huggingface_hub import HfFileSystem

from fixtures import HOST, Run, canary, options, pipeline
from harness import run, unique, until

KEY = canary()


@pytest.fixture
def connect(cluster):
    """Returns a function that starts a broker for a port, or for a WSGI application that then demands the key."""

    def start(server, allow="* /**", path=""):
        def guarded(environ, start_response):
            if environ.get("HTTP_AUTHORIZATION") == f"Bearer {KEY}":
                return server(environ, start_response)
            start_response("401 Unauthorized", [])
            return []

        port = server
        if callable(server):
            listener = werkzeug.serving.make_server(HOST, 0, guarded, threaded=True)
            threading.Thread(target=listener.serve_forever, daemon=True).start()
            stack.callback(listener.shutdown)
            port = listener.port
        name = unique("ml/server")
        cluster.put(name, token=KEY)
        flags = options(url=f"http://{HOST}:{port}{path}", tls="disable", allow=allow)
        cluster.hizo(f"upstream put {name} --kind http --secret {name} {flags}")
        return stack.enter_context(Run(pipeline(cluster, URL=name, PASS=f"{name}#pass")))

    with contextlib.ExitStack() as stack:
        yield start


def test_hugging_face_seeks(connect):
    """huggingface_hub 2.8.0 takes any successful response for the range that it requested (HfFileSystemFile._fetch_range)."""
    hub, vocabulary = flask.Flask("hub"), "".join(f"word{n}\n" for n in range(20_000)).encode()
    entry = {"type": "file", "path": "vocab.txt", "size": len(vocabulary), "oid": "a" * 40}
    hub.add_url_rule("/api/models/acme/iris", "info", lambda: {"id": "acme/iris"})
    hub.add_url_rule("/api/models/acme/iris/<path:_>", "tree", lambda _: [entry], methods=["GET", "POST"])
    hub.add_url_rule("/acme/iris/resolve/main/vocab.txt", "file", lambda: flask.send_file(io.BytesIO(vocabulary), "text/plain"))
    with HfFileSystem(endpoint=connect(hub)["URL"], token=False).open("acme/iris/vocab.txt", block_size=4096) as file:
        for at in 100_000, 3, len(vocabulary) - 10:
            file.seek(at)
            assert file.read(24) == vocabulary[at : at + 24]


def test_stored_archives_stay_packed_and_withhold_the_key(connect, cluster, tmp_path):
    """Flask 3.1.3 serves .gz and .bz2 files with Content-Encoding, even for `identity` (werkzeug.utils.send_file)."""
    weights = os.urandom(200_000).hex().encode()
    files = {"model.tar.gz": gzip.compress(weights), "model.tar.bz2": bz2.compress(weights)}
    for name, data in (files | {"log.txt.gz": gzip.compress(KEY.encode())}).items():
        (tmp_path / name).write_bytes(data)
    job = connect(flask.Flask("files", static_folder=tmp_path))
    for name, data in files.items():
        for first in 0, 150_000:
            request = urllib.request.Request(
                f"{job['URL']}/{tmp_path.name}/{name}", headers={"Range": f"bytes={first}-"} if first else {}
            )
            with urllib.request.urlopen(request) as response:
                assert response.headers["Content-Encoding"] and response.read() == data[first:]
    with pytest.raises(urllib.error.HTTPError, match="502"):
        urllib.request.urlopen(f"{job['URL']}/{tmp_path.name}/log.txt.gz")
    until(lambda: 'log.txt.gz" contains the credential, so the request has failed' in job.err.read_text())
    job.process.communicate()
    assert "credential withheld 1" in cluster.hizo(f"--format json audit search --principal workload/{job.job.name}")


def test_pip_follows_the_links_of_pypiserver(connect, tmp_path):
    """pypiserver 2.4.3 links to /packages/NAME, which pip 26.3.1 resolves without the path of the index URL."""
    (packages := tmp_path / "packages").mkdir()
    with zipfile.ZipFile(wheel := packages / "iris-1.0-py3-none-any.whl", "w") as archive:
        archive.writestr("iris-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: iris\nVersion: 1.0\n")
        archive.writestr("iris-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
    job = connect(pypiserver.app(roots=[packages], disable_fallback=True))
    flags = "--isolated --no-input --no-cache-dir --disable-pip-version-check download iris"
    run(sys.executable, "-m", "pip", *flags.split(), "--index-url", f"{job['URL']}/simple", cwd=tmp_path)
    assert (tmp_path / wheel.name).read_bytes() == wheel.read_bytes()


def test_anthropic_follows_results_url(connect):
    """anthropic 2.25.0 requests the absolute results_url of a batch (resources/messages/batches.py)."""
    api, batch = flask.Flask("anthropic"), "/v1/messages/batches/b1"
    api.add_url_rule(batch, "batch", lambda: {"id": "b1", "results_url": f"{flask.request.base_url}/results"})
    api.add_url_rule(f"{batch}/results", "results", lambda: '{"custom_id": "first", "result": {"type": "expired"}}\n')
    job = connect(api)
    with anthropic.Anthropic(base_url=job["URL"], api_key=job["PASS"], max_retries=0) as client:
        assert [each.custom_id for each in client.messages.batches.results("b1")] == ["first"]


@pytest.mark.parametrize("api", ["realtime", "responses"])
def test_openai_opens_a_websocket(connect, api):
    """openai 3.76.1 derives ws:// from the base URL, and websockets 17.4 offers compression."""

    def echo(connection):
        assert connection.request.headers["Authorization"] == f"Bearer {KEY}"
        for message in connection:
            connection.send(json.dumps({"type": "error", "event_id": json.loads(message)["type"]}))
            connection.send(['{"type": "error", "event_id": "', KEY[:10], KEY[10:], '"}'])  # in fragments

    with websockets.sync.server.serve(echo, HOST, 0) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        job = connect(server.socket.getsockname()[1], f"GET /{api}", "/v1")
        client = openai.OpenAI(base_url=job["URL"], api_key=job["PASS"])
        with getattr(client, api).connect(**({"model": "any"} if api == "realtime" else {})) as connection:
            connection.send({"type": "response.create"})
            assert [json.loads(connection.recv_bytes())["event_id"] for _ in range(2)] == ["response.create", "*" * len(KEY)]
        assert "which was masked" in job.err.read_text()


@pytest.mark.skipif(not shutil.which("micromamba"), reason="git-lfs comes from conda-forge")
def test_git_lfs_pushes_verifies_and_fetches(connect, tmp_path):
    """git-lfs 3.7.1 requests the absolute href of each action, with the headers that the server names (Git LFS Batch API).

    The server imitates Gitea 1.25.5, which repeats the request's Authorization header there.
    """
    server, objects, verified = flask.Flask("lfs"), {}, []

    @server.post("/lfs/objects/batch")
    def batch():
        request = flask.request
        header, base = {"Authorization": request.headers["Authorization"]}, request.host_url + "lfs"
        for each in request.json["objects"]:
            each["actions"] = {request.json["operation"]: {"href": f"{base}/objects/{each['oid']}", "header": header}}
            if request.json["operation"] == "upload":
                each["actions"]["verify"] = {"href": f"{base}/verify", "header": header}
        return json.dumps({"objects": request.json["objects"]}), {"Content-Type": "application/vnd.git-lfs+json"}

    @server.route("/lfs/objects/<oid>", methods=["GET", "PUT"])
    def content(oid):
        return objects.setdefault(oid, flask.request.get_data()), {"Content-Type": "application/octet-stream"}

    @server.post("/lfs/verify")
    def verify():
        verified.append(flask.request.json["oid"])
        return {}

    programs = run(Path(__file__).parents[1] / "conda.sh", "git-lfs=3.7.1")
    env = {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(tmp_path), "GIT_TERMINAL_PROMPT": "0"}
    (tmp_path / "first").mkdir()
    (tmp_path / "first/weights").write_bytes(weights := os.urandom(1 << 20))
    for command in [
        f"config --global lfs.url {connect(server)['URL']}/lfs",
        "lfs install --skip-repo",
        "init --bare -b main remote.git",
        "-C first init -b main",
        "-C first lfs track weights",
        "-C first add .",
        "-C first -c user.name=Job -c user.email=job@example.org commit -m Weights",
        f"-C first push {tmp_path}/remote.git main",
        "clone remote.git second",
    ]:
        run("git", *command.split(), env=env, cwd=tmp_path)
    assert verified == [hashlib.sha256(weights).hexdigest()]
    assert (tmp_path / "second/weights").read_bytes() == weights
