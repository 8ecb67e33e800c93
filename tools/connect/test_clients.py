"""Stock clients need only the URL. The fixture `job` searches each byte that they get."""

import os
import re
from concurrent.futures import ThreadPoolExecutor

import openai
import psycopg
import pytest
import sqlalchemy

from fixtures import PROGRAMS
from harness import BIN, PATIENCE, run, until


def test_psql(job, broker):
    query = "SELECT current_user, ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
    assert run(PROGRAMS / "psql", "-XAtc", query, job["DATABASE_URL"]) == f"{broker.role}|t"


def test_psycopg_copies_listens_and_cancels(job, postgres):
    with psycopg.connect(job["DATABASE_URL"], autocommit=True) as database, ThreadPoolExecutor() as threads:
        database.execute("CREATE TEMPORARY TABLE numbers (n int); LISTEN news")
        with database.cursor().copy("COPY numbers FROM STDIN") as copy:
            copy.write("1\n" * 100_000)
        assert database.execute("SELECT sum(n) * %s FROM numbers", [2], prepare=True).fetchone() == (200_000,)

        postgres.admin.execute("NOTIFY news, 'hello'")
        assert [news.payload for news in database.notifies(timeout=PATIENCE, stop_after=1)] == ["hello"]

        query = threads.submit(database.execute, f"SELECT pg_sleep({PATIENCE})")
        until(lambda: postgres.admin.execute("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'").rowcount)
        database.cancel_safe()
        assert isinstance(query.exception(), psycopg.errors.QueryCanceled)


@pytest.mark.parametrize("driver", ["", "+psycopg2"])
def test_sqlalchemy(job, broker, driver):
    engine = sqlalchemy.create_engine(job["DATABASE_URL"].replace(":", f"{driver}:", 1))
    with engine.begin() as first, engine.begin() as second:
        assert [each.scalar(sqlalchemy.func.current_user()) for each in (first, second)] == [broker.role] * 2
    engine.dispose()


def test_pgbench_and_pg_dump(job, tmp_path):
    url = job["DATABASE_URL"]
    run(PROGRAMS / "pgbench", "--initialize", url)
    assert "processed: 40/40" in run(PROGRAMS / "pgbench", "--client=4", "--transactions=10", "--protocol=prepared", url)
    assert "processed: 8/8" in run(PROGRAMS / "pgbench", "--client=4", "--transactions=2", "--connect", "--no-vacuum", url)
    run(PROGRAMS / "pg_dump", "--jobs=2", "--format=directory", "--compress=0", "--table=pgbench_*", "--file", tmp_path, url)
    rows = [len(re.findall(r"(?m)^\d", table.read_text())) for table in tmp_path.glob("[0-9]*.dat")]
    assert sorted(rows) == [1, 10, 48, 100_000]


def test_git_pushes_and_clones(job, cluster, tmp_path):
    settings = {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_TERMINAL_PROMPT": "0", "GIT_CONFIG_COUNT": "1"}
    settings |= {"GIT_CONFIG_KEY_0": f"url.{job['GIT_URL']}.insteadOf", "GIT_CONFIG_VALUE_0": "https://git.example"}
    weights = os.urandom(2 << 20)  # git sends more than 1 MiB in chunks
    (tmp_path / "weights").write_bytes(weights)
    for command in [
        f"init --bare -b main {cluster.dir}/model.git",
        "init -b main",
        "add weights",
        "-c user.name=Job -c user.email=job@example.org commit -m Weights",
        "push https://git.example/model.git main",
        "clone https://git.example/model.git clone",
    ]:
        run("git", *command.split(), env=settings, cwd=tmp_path)
    assert (tmp_path / "clone/weights").read_bytes() == weights


def test_openai_streams(job, api, monkeypatch):
    for name, value in job.items():
        monkeypatch.setenv(name, value)
    words = []
    with openai.OpenAI(max_retries=0) as client:
        assert client.api_key.startswith("sk-")
        for chunk in client.chat.completions.create(model="any", messages=[{"role": "user", "content": "a b c"}], stream=True):
            words.append(chunk.choices[0].delta.content)
            api.word_arrived.release()
    assert words == ["a", "b", "c"]
    path, headers = api.requests[-1]
    assert job["OPENAI_API_KEY"] not in f"{path} {headers}"


def test_the_log_of_the_database_leads_to_the_run(broker, cluster, postgres):
    command = f"""{PROGRAMS}/psql -Xc "DO 'BEGIN RAISE LOG ''marker''; END'" "$DATABASE_URL" """
    run(BIN / "hizo", "run", "--", "sh", "-c", command, env=broker.job.direct())
    (line,) = re.findall(r"(.*):LOG: +marker", postgres.log.read_text())
    assert "hizo " in line
    assert line.split("hizo ")[1].split()[0] in cluster.hizo(f"--format json audit search --principal workload/{broker.job.name}")
