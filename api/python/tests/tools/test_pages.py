"""Runs pages of docs/ from top to bottom in one shell. docs/internals/testing.md explains the marks."""

import os
import re
import sys
from pathlib import Path

import pytest

from harness import BIN, PACKAGE, PATIENCE, Process, free_port

pytestmark = pytest.mark.heavy
STEP = re.compile(r"<!-- run: (.*?) -->|(?:<!-- file: (\S+) -->\s*)?^```(\w*)\n(.*?)^```", re.DOTALL | re.MULTILINE)


@pytest.mark.parametrize("page", ["airflow.md", "python-aws.md", "python-settings.md"])
def test_page(cluster, tmp_path, page):
    script, shown = [], []
    text = (PACKAGE.parents[1] / "docs/guides" / page).read_text().replace(":8101", f":{free_port()}")
    for hidden, file, language, block in STEP.findall(text):
        if file:
            (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / file).write_text(block)
        elif language == "console":
            script += [line[2:] for line in block.splitlines() if line.startswith("$ ")]
            shown += [line for line in block.splitlines() if not line.startswith("$ ")]
        else:
            script.append(hidden or block)

    path = os.pathsep.join([str(BIN), str(Path(sys.executable).parent), os.environ["PATH"]])
    env = cluster.admin_env | {
        "PATH": path,
        "HOME": str(tmp_path),
        "AIRFLOW_HOME": str(tmp_path),
        "AIRFLOW__CORE__LOAD_EXAMPLES": "false",
    }
    with Process("bash", "-eo", "pipefail", "-c", "\n".join(script), env=env, cwd=tmp_path) as shell:
        code, output, errors = shell.process.wait(5 * PATIENCE), shell.out.read_text(), shell.err.read_text()
    assert code == 0, output + errors
    assert [line for line in output.splitlines() if line in shown] == shown != [], output
    assert "s3cret" not in output + errors
    assert [file for file in tmp_path.rglob("*") if file.is_file() and b"s3cret" in file.read_bytes()] == []
