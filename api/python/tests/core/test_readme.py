"""The examples of the README, the Python guide and the API reference."""

import os
import re
import subprocess
import sys

import pytest

import hizo.testing
from harness import BIN, PACKAGE, PATIENCE, Process, run

README = (PACKAGE / "README.md").read_text(encoding="utf-8")
WITH_AGENT, DIRECT = re.findall(r"(?s)```sh\n(.*?)```", README)[:2]


def against_hizod_dev(script, folder, pythons, **env):
    (folder / "script").write_text(f"trap 'kill $!' EXIT\n{script}")
    env["PATH"] = f"{pythons}:{BIN}:{os.environ['PATH']}"
    argv = "hizod", "dev", "--hsm", "software", "--exec", "bash -e script"
    with Process(*argv, env=env, cwd=folder, stdin=subprocess.DEVNULL) as dev:
        assert dev.process.wait(2 * PATIENCE) == 0, dev.err.read_text()
        out = dev.out.read_text()
    assert "\n<secret ml/db#password@1> s3cret\n" in out
    assert "\n<secret ml/db@1: password>\n" in out
    return out


def test_first_ten_lines_without_pip(tmp_path):
    assert WITH_AGENT in "".join(README.splitlines(keepends=True)[:10])
    against_hizod_dev("pip() { :; }\n" + WITH_AGENT + DIRECT, tmp_path, os.path.dirname(sys.executable))


@pytest.mark.heavy
def test_first_ten_lines_in_a_fresh_environment(tmp_path):
    (tmp_path / "api").symlink_to(PACKAGE.parent)
    run(sys.executable, "-m", "venv", tmp_path / "venv")
    without_extra = """python -c 'import hizo; hizo.get("ml/db#password")' 2>&1 || true\n"""
    out = against_hizod_dev(WITH_AGENT + without_extra + DIRECT, tmp_path, tmp_path / "venv/bin", PYTHONPATH="")
    assert re.search(r"(?m)^Successfully installed hizo-\S+$", out), "it needs no other package"
    assert "py3-none-any.whl" in out
    assert list(tmp_path.glob("venv/lib/*/site-packages/hizo/py.typed"))
    assert "Next step: install the extra hizo[direct], or set HIZO_AGENT" in out


def test_python_examples():
    docs = PACKAGE.parents[1] / "docs"
    pages = [(docs / page).read_text(encoding="utf-8") for page in ("guides/python.md", "reference/python-api.md")]
    exported = []
    with hizo.testing.Fake({"ml/db": {"password": "one"}, "ml/llm": {"key": "k"}}):
        for example in re.findall(r"(?s)```python\n(.*?)```", "".join([README, *pages])):
            if not re.search(r"import hizo\.(?!testing)", example):  # the adapters need servers: see test_pools.py
                exec(example, {"hizo": hizo, "export": lambda password: exported.append(password)})
    assert exported == ["one"]
