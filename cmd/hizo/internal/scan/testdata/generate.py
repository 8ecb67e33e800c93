"""Writes made-up values into files with the real libraries: generate.py [--small] FOLDER.

`make e2e SUITE=scan-formats` runs it with tools/services/scan-formats.txt. With ARGS=-update, it
also rewrites the few small files next to this script. FOLDER/cases.json says what a scan must report.
"""

import base64
import gzip
import io
import json
import pickle
import random
import shutil
import sqlite3
import string
import subprocess
import sys
import tarfile
import tempfile
import warnings
import zipfile
import zlib
from pathlib import Path

import cramjam
import duckdb
import fastavro
import h5py
import joblib
import numcodecs
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.feather
import pyarrow.orc
import pyarrow.parquet as pq
import rich.console
import rocksdict
import safetensors.numpy
import ujson
import yaml
import zarr

warnings.filterwarnings("ignore", "The .fastparquet. engine is deprecated")
small = sys.argv[1] == "--small"
out = Path(sys.argv[-1])
out.mkdir(parents=True, exist_ok=True)
rng = random.Random(41)
count, row_count = (10, 200) if small else (100, 30_000)


def hex_id():
    return rng.randbytes(20).hex()


hexes = [hex_id() for _ in range(count)]
tokens = [base64.b64encode(rng.randbytes(30)).decode() for _ in range(count)]
body = base64.b64encode(rng.randbytes(1200)).decode()
pem = "\n".join(["-----BEGIN MADE-UP KEY-----", *(body[i : i + 64] for i in range(0, 1600, 64)), "-----END MADE-UP KEY-----\n"])
password = "".join(rng.choices(string.ascii_letters + string.digits, k=40))
values = [*hexes, *tokens, pem, password]

rows = [f"step {i} of run {hex_id()} is done" for i in range(row_count)]
for i, value in zip(rng.sample(range(1, row_count - 1), count), hexes):
    rows[i] = f"step {i} of run {value} is done"
table = pa.table({"step": range(row_count), "log": rows})
frame = table.to_pandas()
duckdb.register("frame", frame)
fixed = np.array(rows, dtype="S")
config = {"password": password, "key": pem}
cases = []


def case(name, write, want=hexes, *, unread="", hidden=True, partial=False, ci=False):
    """hidden: a plain search must miss a value. ci: the file is one of the small ones."""
    if small and not ci:
        return
    result = write(str(out / name))
    if isinstance(result, (str, bytes)) and not (out / name).exists():
        (out / name).write_bytes(result.encode() if isinstance(result, str) else result)
    want = [] if unread else [values.index(v) for v in want]
    cases.append({"Path": name, "Want": want, "Unread": unread, "Hidden": hidden and not unread, "Partial": partial})


def parquet(name, data=table, **kwargs):
    marks = {k: kwargs.pop(k) for k in ("unread", "hidden", "ci") if k in kwargs}
    case(name + ".parquet", lambda p: pq.write_table(data, p, **kwargs), **marks)


for codec in ["snappy", "zstd", "gzip", "brotli", "lz4"]:
    parquet(f"pyarrow-{codec}", compression=codec, ci=codec in ("snappy", "brotli"))
    parquet(f"pyarrow-{codec}-v2", compression=codec, data_page_version="2.0", use_dictionary=False, ci=codec == "lz4")
    case(f"polars-{codec}.parquet", lambda p: pl.from_arrow(table).write_parquet(p, compression=codec), ci=codec == "zstd")
    case(f"duckdb-{codec}.parquet", lambda p: duckdb.execute(f"copy frame to '{p}' (compression {codec})"))
    case(f"fastparquet-{codec}.parquet", lambda p: frame.to_parquet(p, engine="fastparquet", compression=codec))
case("duckdb-v2.parquet", lambda p: duckdb.execute(f"copy frame to '{p}' (parquet_version v2)"), ci=True)
parquet("uncompressed", compression="none", hidden=False)
parquet("groups", row_group_size=1000, data_page_size=4096, write_page_index=True, write_page_checksum=True)
parquet("nested", pa.table({"chat": [[{"role": "user", "text": row}, None] for row in rows]}), data_page_version="2.0")
parquet("delta", use_dictionary=False, column_encoding={"log": "DELTA_BYTE_ARRAY"}, unread="Parquet with DELTA_BYTE_ARRAY", ci=True)
case("empty.parquet", lambda p: pq.write_table(table.slice(0, 0), p), [], hidden=False)
case("category.parquet", lambda p: frame.astype({"log": "category"}).head(1).to_parquet(p))
case("no-footer.parquet", lambda p: (out / "pyarrow-snappy.parquet").read_bytes()[:-100], unread="Parquet")
case("parquet.pkl", lambda p: pickle.dumps((out / "pyarrow-zstd.parquet").read_bytes()), unread="Parquet inside other data")

for codec in ["lz4", "zstd"]:
    case(f"pyarrow-{codec}.feather", lambda p: pa.feather.write_feather(table, p, compression=codec), ci=codec == "lz4")
    case(f"polars-{codec}.arrow", lambda p: pl.from_arrow(table).write_ipc(p, compression=codec))
case("plain.arrow", lambda p: pa.feather.write_feather(table, p, compression="uncompressed"), hidden=False)
for codec in ["zlib", "gzip", "bz2", "lz4", "xz", "lzma"]:
    unread = codec if codec in ("xz", "lzma") else ""
    case(f"{codec}.joblib", lambda p: joblib.dump(rows, p, compress=(codec, 3)), unread=unread, ci=codec not in ("gzip", "lz4"))
for suffix in ["zip", "tar.gz", "tar.bz2"]:
    case(f"pandas.csv.{suffix}", lambda p: frame.to_csv(p))

case("text.npy", lambda p: np.save(p, np.array(rows)))
case("text.npz", lambda p: np.savez(p, log=np.array(rows)))
case("compressed.npz", lambda p: np.savez_compressed(p, log=np.array(rows)), ci=True)
case("array.pkl", lambda p: pickle.dumps(np.array(rows)))
for protocol in range(6):
    case(f"{protocol}.pkl", lambda p: pickle.dumps(config, protocol), config.values(), hidden=protocol == 0, partial=protocol == 0)
case("model.safetensors", lambda p: safetensors.numpy.save_file({"w": np.ones(9)}, p, config), config.values(), ci=True)
case("pandas.json", lambda p: pd.Series(tokens).to_json(p), tokens, ci=True)
case("ujson.json", lambda p: ujson.dumps([*tokens, pem]), [*tokens, pem])
case("twice.json", lambda p: json.dumps(json.dumps(config)), config.values(), partial=True)
case("notebook.ipynb", lambda p: json.dumps({"text": pem.splitlines(True)}, indent=1), [pem], partial=True)
case("config.yaml", lambda p: yaml.dump(config), config.values(), partial=True)
binary = [b"x" * i + v.encode() for i, v in enumerate([*tokens, pem])]
case("bytes.yaml", lambda p: yaml.dump(binary), [*tokens, pem], partial=True, ci=True)
case("repr.txt", lambda p: "\n".join(repr(pd.DataFrame(["Authorization: Bearer " + v])) for v in hexes), partial=True)


def write_rich(path):
    with open(path, "w") as f:
        rich.console.Console(file=f, force_terminal=True, width=63).print(" ".join("x" * (i % 9) + "=" + v for i, v in enumerate(hexes)))


def write_sqlite(path):
    with sqlite3.connect(path) as db:
        db.execute("pragma page_size = 512")
        db.execute("create table logs (text)")
        db.execute("insert into logs values (?)", ["\n".join(rows)])


def write_hdf5(path, libver=None, **filters):
    with h5py.File(path, "w", libver=libver) as f:
        f.create_dataset("log", data=fixed, **filters)


def write_zarr(path, **kwargs):
    zarr.create_array(path, shape=row_count, dtype=str, **kwargs)[:] = np.array(rows)


def write_avro(path, codec):
    with open(path, "wb") as f:
        fastavro.writer(f, "string", rows, codec=codec)


def write_duckdb(path):
    with duckdb.connect(path) as db:
        db.from_arrow(table).create("logs")


def write_rocksdb(path):
    db = rocksdict.Rdict(path)
    for i, row in enumerate(rows):
        db[i] = row
    db.close()


def write_zip(path, method):
    with zipfile.ZipFile(path, "w", method) as z:
        z.writestr("train.log", "\n".join(rows))


def write_model(path):
    """A model.tar.gz with a Parquet file, and a ZIP file whose sizes follow the data, as PyTorch's do."""

    class Pipe(io.BytesIO):
        def seek(self, *args):
            raise OSError

    pipe, half = Pipe(), row_count // 2
    with zipfile.ZipFile(pipe, "w") as z:
        z.writestr("archive/data.pkl", pickle.dumps(config))
        z.writestr("archive/log.gz", gzip.compress("\n".join(rows[:half]).encode()))
    with tarfile.open(path, "w:gz") as tar:
        for name, data in [("model.pt", pipe.getvalue()), ("eval.parquet", frame[half:].to_parquet())]:
            info = tarfile.TarInfo(name)
            info.size = len(data)
            tar.addfile(info, io.BytesIO(data))


case("rich.log", write_rich, hidden=False, partial=True)
case("logs.sqlite", write_sqlite, partial=True)
case("plain.h5", write_hdf5, hidden=False)
for libver in ["earliest", "latest"]:
    case(f"gzip-{libver}.h5", lambda p: write_hdf5(p, libver, compression="gzip"), ci=libver == "latest")
    case(f"shuffle-{libver}.h5", lambda p: write_hdf5(p, libver, compression="gzip", shuffle=True), unread="HDF5 with shuffle", ci=True)
    case(f"lzf-{libver}.h5", lambda p: write_hdf5(p, libver, compression="lzf"), unread="HDF5 with lzf", ci=libver == "latest")
case("default.zarr", write_zarr)
case("sharded.zarr", lambda p: write_zarr(p, chunks=(1000,), shards=(10_000,)))
case("gzip.zarr", lambda p: write_zarr(p, compressors=zarr.codecs.GzipCodec()))
case("blosc.zarr", lambda p: write_zarr(p, compressors=zarr.codecs.BloscCodec()), unread="zarr with blosc", ci=True)
case("lz4-v2.zarr", lambda p: write_zarr(p, zarr_format=2, compressors=numcodecs.LZ4()), unread="zarr with lz4")
case("chunk.blosc", lambda p: numcodecs.Blosc().encode(fixed), unread="Blosc", ci=True)
case("plain.orc", lambda p: pa.orc.write_table(table, p), hidden=False)
case("snappy.orc", lambda p: pa.orc.write_table(table, p, compression="snappy"), unread="compressed ORC", ci=True)
case("plain.avro", lambda p: write_avro(p, "null"), hidden=False)
case("deflate.avro", lambda p: write_avro(p, "deflate"), unread="compressed Avro", ci=True)
case("logs.duckdb", write_duckdb, unread="DuckDB")
case("rocksdb", write_rocksdb, unread="RocksDB table")
case("bzip2.zip", lambda p: write_zip(p, zipfile.ZIP_BZIP2))
case("lzma.zip", lambda p: write_zip(p, zipfile.ZIP_LZMA), unread="ZIP method 14")
case("model.tar.gz", write_model, [*hexes, *config.values()], ci=True)

log = "\n".join(rows).encode()
packed = gzip.compress(log, mtime=0)
case("log.br", lambda p: bytes(cramjam.brotli.compress(log, 5)), ci=True)
case("log.snappy", lambda p: bytes(cramjam.snappy.compress_raw(log)), unread="Snappy")
case("log.lz4", lambda p: bytes(cramjam.lz4.compress_block(log)), unread="LZ4 without frames")
case("log.deflate", lambda p: zlib.compress(log, wbits=-15), unread="raw deflate")
case("snappy.pkl", lambda p: pickle.dumps(bytes(cramjam.snappy.compress(log))), unread="Snappy")
case("gzip-2.pkl", lambda p: pickle.dumps(packed, 2), unread="compressed bytes in pickle protocol 2")
case("utf-16be.txt", lambda p: password.encode("utf-16-be"), [password])
case("gzip.yaml", lambda p: yaml.dump({"a": {"log": packed}, "b": 1}))
case("zlib.json", lambda p: ujson.dumps({"log": base64.b64encode(zlib.compress(log)).decode()}))
case("link.ipynb", lambda p: json.dumps({"text/html": f'<a href="data:;base64,{base64.b64encode(packed).decode()}">'}))
for name in ["compressed.npz", "pyarrow-snappy.parquet"]:
    case(name + ".json", lambda p: json.dumps(base64.encodebytes((out / name).read_bytes()).decode()))
stream = base64.a85encode(zlib.compress(log), wrapcol=72)  # the filters that ReportLab uses
case("log.pdf", lambda p: b"%PDF-1.3\n<< /Filter [ /ASCII85Decode /FlateDecode ] >>\nstream\n" + stream + b"~>endstream\n", ci=True)
with tempfile.TemporaryDirectory() as home:
    gpg = f"gpg --homedir {home} --batch --no-autostart"
    for name, command, unread in [
        ("stored.gpg", gpg + " --store", "compressed OpenPGP"),
        ("symmetric", gpg + " --passphrase x --pinentry-mode loopback --s2k-count 65536 -c", "OpenPGP"),
        ("log.enc", "openssl enc -aes-256-cbc -pbkdf2 -k x", "OpenSSL"),
        ("base64.enc", "openssl enc -a -aes-256-cbc -pbkdf2 -k x", "OpenSSL"),
    ]:
        if shutil.which(command.split()[0]):
            case(name, lambda p: subprocess.check_output(command.split(), input=log), unread=unread)

lines = ",\n".join(json.dumps(c) for c in cases)
(out / "cases.json").write_text(f'{{"Values": {json.dumps(values)},\n"Cases": [\n{lines}\n]}}\n')
