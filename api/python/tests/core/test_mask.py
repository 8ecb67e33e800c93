"""hizo.mask() changes the whole process, so each test starts one."""

import multiprocessing
import subprocess
import sys

import pytest

import hizo
from harness import PATIENCE, run

START = """
import base64, contextlib, io, json, logging, sys, textwrap, urllib.parse
import hizo, hizo.testing
key, password = "sk-" + "".join(f"{i:03}Zq" for i in range(30)), "CANARY p@ss/'x"
url = f"postgres://app:{urllib.parse.quote('CANARY@url', safe='')}@db/iris?sslmode=require&token=CANARYquery"
account = json.dumps({"type": "service_account", "private_key": "CANARYline1\\nCANARYline2\\n"})
with hizo.testing.Fake({"ml/a": {"key": key, "password": password, "url": url, "account": account}}):
    fields = hizo.fields("ml/a")
hizo.Secret("N", 0, b"revealed earlier").reveal()
hizo.mask()
hizo.mask()
for secret in fields.values():
    secret.reveal()
"""


def output(code):
    done = subprocess.run([sys.executable, "-"], input=START + code, text=True, capture_output=True, timeout=PATIENCE)
    return done.stdout + done.stderr


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("print('a', key, 'b', password, 'c', file=sys.stderr)", "a **** b **** c\n"),
        ("print([password, password.encode()], json.dumps(password))", '["****", b"****"] "****"\n'),
        ("print(json.dumps(password).replace('/', chr(92) + '/'))", '"****"\n'),
        ("print(urllib.parse.quote(password), base64.b64encode(password.encode()).decode())", "**** ****\n"),
        ("print(textwrap.fill(key, 100, subsequent_indent='  ', break_on_hyphens=False), 'end')", "****\n   end\n"),
        ("print(password[:3] + '\\x1b[1m' + password[3:])", "****\x1b[1m\n"),
        ("print(urllib.parse.urlsplit(url).password, '- CANARY@url - CANARYquery iris')", "**** - **** - **** iris\n"),
        ("print(json.loads(account))", "{'type': 'service_account', 'private_key': '****'}\n"),
        ("sys.stdout.buffer.write(password.encode() + b'.')", "****."),
        ("sys.stdout.writelines([password[:3], password[3:], '.'])", "CAN****."),
        ("print(isinstance(sys.stdout, io.TextIOWrapper), sys.stdout.fileno(), sys.stdout.write(''))", "True 1 0\n"),
    ],
)
def test_streams(code, expected):
    assert output(code) == expected


def test_no_value_is_kept_before_masking_starts():
    assert output("print('revealed earlier')") == "revealed earlier\n"


def test_literal_credentials_of_a_dotenv_file(tmp_path):
    (tmp_path / ".env").write_text("API_KEY=sk-literal\nDB=x://app:hunter2@db\nDEBUG=true\nMAX_TOKENS=4096\n")
    assert output(f"hizo.load_env('{tmp_path}/.env'); print('sk-literal, hunter2 true 4096')") == "****, **** true 4096\n"


def test_values_in_use_are_not_forgotten():
    code = """
with hizo.testing.Fake({"ml/b": {"key": "exported"}}, {"B": "ml/b#key"}):
    hizo.env()
for i in range(1030):
    if i == 1000:
        fields["key"].reveal()
    hizo.Secret("N", 0, b"%d" % i).reveal()
print(key, "exported", password)
"""
    assert output(code) == "**** **** CANARY p@ss/'x\n"


def test_it_is_in_front_of_tools_that_capture_output():
    code = """
log = io.StringIO()
with contextlib.redirect_stdout(log):
    print(password)
write = sys.stdout.write
sys.stdout.write = lambda text: log.write(text)
print(password)
sys.stdout.write = write
logging.basicConfig(stream=log, format="%(message)s %(more)s")
logging.getLogger("a.b").warning("%s %d", {"key": key}, 1, extra={"more": password})
try:
    raise ValueError(password)
except ValueError:
    logging.exception(f"failed with {password}", extra={"more": 2})
sys.__stdout__.write(log.getvalue())
raise ValueError(password)
"""
    text = output(code)
    assert text.startswith("****\n****\n{'key': '****'} 1 ****\nfailed with **** 2\n")
    assert text.count("ValueError: ****") == 2
    assert "CANARY" not in text


def test_import_masks_the_variables_of_the_agent(cluster, secret, tmp_path):
    cluster.put(secret, password="hunter2")
    (tmp_path / ".env").write_text("DEBUG=true")
    others = "[hizo.Secret('N', 0, b'%d' % i).reveal() for i in range(1100)]"  # more than it remembers
    code = f"import hizo; hizo.load_env('{tmp_path}/.env'); {others}; print('hunter2 true')"
    with cluster.job(f"PASSWORD=hizo://{secret}#password").agent(pipeline=True) as agent:
        with hizo.Client(agent=agent.socket) as client:
            client.variables()  # waits for the agent's start
        assert run(sys.executable, "-c", code, env=agent.env | {"HIZO_MASK": "1"}) == "**** true"


WORKERS = """
import concurrent.futures, logging, multiprocessing, os, sys
import hizo, hizo.testing

def work(argument, depth):
    print(os.environ["API_KEY"], argument, hizo.Secret("N", 0, b"CANARY of the worker").reveal(), flush=True)
    logging.warning("%s", argument)
    if depth:
        start(argument, depth - 1)

def start(*args):
    with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context(sys.argv[1])) as pool:
        pool.submit(work, *args).result()

if __name__ == "__main__":
    with hizo.testing.Fake({"ml/a": {"key": "CANARY-key", "password": "CANARY-password"}}, {"API_KEY": "ml/a#key"}):
        hizo.env()
        hizo.mask()
        start(hizo.get("ml/a#password").reveal(), 1)
"""


@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
def test_workers_inherit_the_mask(method, tmp_path):
    (script := tmp_path / "job.py").write_text(WORKERS)
    done = subprocess.run([sys.executable, script, method], text=True, capture_output=True, timeout=PATIENCE)
    assert (done.stdout, done.stderr) == ("**** **** ****\n" * 2, "WARNING:root:****\n" * 2)
