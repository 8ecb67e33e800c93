"""A job that runs one query with each driver and URL. It prints the results or the errors as JSON.

test_drivers.py starts it with the URLs in variables, and with the folder of the installed drivers in DRIVERS.
"""

import asyncio
import json
import os
import subprocess
from functools import partial
from importlib.resources import files
from pathlib import Path

import adbc_driver_postgresql.dbapi
import asyncpg
import connectorx
import dj_database_url
import django.db
import duckdb
import pandas
import polars
import psycopg
import pydantic
import sqlalchemy
from django.conf import settings
from sqlalchemy.ext.asyncio import create_async_engine

# The proxy puts "hizo" and the run's ID at the start of application_name.
QUERY = "SELECT current_user || ' ' || left(current_setting('application_name'), 4) AS result"
HERE, INSTALLED = Path(__file__).parent, Path(os.environ["DRIVERS"])


def program(*argv):
    def ask(url):
        env = os.environ | {"NODE_PATH": str(INSTALLED / "node_modules")}
        done = subprocess.run([*argv, QUERY, url], env=env, text=True, capture_output=True)
        return done.stderr if done.returncode else done.stdout.strip()

    return ask


def dbapi(connect, url):
    with connect(url) as connection, connection.cursor() as cursor:
        cursor.execute(QUERY)
        return cursor.fetchone()[0]


async def with_asyncpg(url):
    connection = await asyncpg.connect(url)
    try:
        return await connection.fetchval(QUERY)
    finally:
        await connection.close()


def with_sqlalchemy(url):
    with sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool).connect() as connection:
        return connection.scalar(sqlalchemy.text(QUERY))


async def with_async_sqlalchemy(url):
    async with create_async_engine(url, poolclass=sqlalchemy.NullPool).connect() as connection:
        return await connection.scalar(sqlalchemy.text(QUERY))


def with_django(url):
    with django.db.ConnectionHandler({"default": dj_database_url.parse(url)})["default"].cursor() as cursor:
        return cursor.execute(QUERY).fetchone()[0]


def with_duckdb(url):
    (extension,) = Path(files("duckdb_extension_postgres_scanner")).rglob("*.duckdb_extension")
    with duckdb.connect() as database:
        database.execute(f"LOAD '{extension}'; ATTACH '{url}' AS pg (TYPE postgres)")
        return database.execute("FROM postgres_query('pg', ?)", [QUERY]).fetchone()[0]


# These drivers take both the default URL and the socket's.
DRIVERS = {
    "adbc": partial(dbapi, adbc_driver_postgresql.dbapi.connect),
    "asyncpg": lambda url: asyncio.run(with_asyncpg(url)),
    "connectorx": lambda url: connectorx.read_sql(url, QUERY).iat[0, 0],
    "django": with_django,
    "duckdb": with_duckdb,
    "node-postgres": program("node", HERE / "query.js"),
    "pandas": lambda url: pandas.read_sql(QUERY, url).iat[0, 0],
    "polars": lambda url: polars.read_database_uri(QUERY, url).item(),
    "psql": program("psql", "-XAtwc"),
    "psycopg": partial(dbapi, psycopg.connect),
    "sqlalchemy": with_sqlalchemy,
    "sqlx": program(INSTALLED / "debug/query", "sqlx"),
    "tokio-postgres": program(INSTALLED / "debug/query", "tokio-postgres"),
}
SQLALCHEMY = {
    "asyncpg": lambda url: asyncio.run(with_async_sqlalchemy(url)),
    "pg8000": with_sqlalchemy,
    "psycopg": with_sqlalchemy,
    "psycopg2": with_sqlalchemy,
}


def attempt(ask, url):
    try:
        return ask(url)
    except Exception as error:
        return repr(error)


def main():
    settings.configure()
    url, results = os.environ["URL"], {}
    for name, ask in DRIVERS.items():
        results[name], results[f"{name} at the socket"] = attempt(ask, url), attempt(ask, os.environ["SOCKET_URL"])
    for name, ask in SQLALCHEMY.items():
        results[f"#postgresql+{name}"] = attempt(ask, os.environ[name.upper()])
        if "PGSSLMODE" not in os.environ:
            results[f"{name} in the scheme"] = attempt(ask, url.replace(":", f"+{name}:", 1))
    results["pydantic"] = attempt(lambda url: dbapi(psycopg.connect, str(pydantic.PostgresDsn(url))), url)
    (jar,) = INSTALLED.glob("postgresql-*.jar")
    results["pgjdbc"] = program("java", "-XX:TieredStopAtLevel=1", "-cp", jar, HERE / "Query.java")(os.environ["JDBC"])
    print(json.dumps(results))


main()
