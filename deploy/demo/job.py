#!/usr/bin/env python3
"""A long-running training job that follows a rotation.

    DB_USER_FILE=... DB_PASSWORD_FILE=... [PGHOST=... PGPORT=...] job.py FINISH_FILE

Reads its credential at the start and after each SIGHUP. Each epoch loads the data over a new
PostgreSQL connection, or from data/iris.csv if PGHOST is not set. Runs until FINISH_FILE exists,
and exits with 1 at the first failed query.
"""

import os
import pathlib
import signal
import sys
import time

import stream
import train


def load(user, password):
    if "PGHOST" in os.environ:
        return stream.rows(os.environ["PGPORT"], user, password)
    return train.parse((pathlib.Path(__file__).parent / "data" / "iris.csv").read_text())[0]


def main():
    finish = pathlib.Path(sys.argv[1])
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})  # received by sigtimedwait below
    train.EPOCHS = 1
    weights, credential, credentials, epoch = None, None, 0, 0
    last = False
    while not last:
        last = finish.exists()
        previous = credential
        if signal.sigtimedwait({signal.SIGHUP}, 0) or not credential:
            credential = [pathlib.Path(os.environ[name]).read_text() for name in ("DB_USER_FILE", "DB_PASSWORD_FILE")]
        samples = load(*credential)
        standard = train.standardizer(samples)
        samples = [(standard(x), label) for x, label in samples]
        weights = train.fit(samples, 3, weights)
        epoch += 1
        accuracy = train.accuracy(weights, samples)
        if credential != previous:
            credentials += 1
            login = f" (logs in as {credential[0]})" if "PGHOST" in os.environ else ""
            print(f"job: epoch {epoch}, accuracy {accuracy:.2f}, credential {credentials}{login}", flush=True)
        time.sleep(0.05)  # a real epoch takes longer
    print(f"job: finished after {epoch} epochs, accuracy {accuracy:.2f}, no failed query", flush=True)


if __name__ == "__main__":
    main()
