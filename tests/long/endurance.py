#!/usr/bin/env python3
"""Runs a session store on three nodes, through the Redis gateway, while one node is down for part of the time.

Fails if a request fails, a session is lost or comes back, or records, memory or disk use do not level off.
Prints one line of CSV per sample. With the import and the final check, it takes an hour or more.
Needs Linux, and gnuplot for --plot.
"""

import argparse
import gc
import json
import shutil
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from growth import disk_mib, executable, peak_memory_mib
from redis_load import spawn
from sessions import MARGIN_MS, Worker, now_ms, session_of, value_of

NODES = ["n1", "n2", "n3"]
WORKERS = 100
# An estimate, so that sessions begin to expire when the import ends.
IMPORTED_PER_MS = 20
SAMPLES = 90
# n3 is killed and restarted after these samples: in a run of 45 minutes, at minutes 10 and 20.
OUTAGE = (20, 40)
# Lower than the default, so that several compactions finish.
SETTINGS = "[disk]\ncompact_percent = 105\n"
COMPACTIONS_MIN = 3
# How far a figure's peak in the last fifth of the run may exceed its peak in the fifth before.
GROWTH_MAX = {"records": 1.01, "memory": 1.1, "disk": 1.1}

Sample = dict[str, float]


def log(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


class Cluster:
    """Plain nodes, because those of a lab have no settings file."""

    def __init__(self, cleanup: ExitStack, binary: Path, directory: Path) -> None:
        self.cleanup, self.binary, self.directory = cleanup, binary, directory
        self.addresses: dict[str, str] = {}
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        with ExitStack() as sockets:
            for name in NODES:
                unused = sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM))
                unused.bind(("127.0.0.1", 0))
                self.addresses[name] = f"127.0.0.1:{unused.getsockname()[1]}"
        (directory / "node.toml").write_text(SETTINGS)
        for name in NODES:
            self.start(name)
        gateway = spawn(cleanup, *self.client("gateway --no-auth --redis 127.0.0.1:0 --wait 60s --log warn"))
        self.port = int(gateway.stdout.readline().rsplit(":", 1)[1])

    def start(self, name: str) -> None:
        flags = f"--config node.toml --name {name} --data {name} --listen {self.addresses[name]} --found 3"
        seeds = [f"--seed={address}" for address in self.addresses.values()]
        with (self.directory / f"{name}.log").open("a") as output:
            command = [self.binary, "node", *flags.split(), *seeds]
            node = subprocess.Popen(command, cwd=self.directory, stdout=output, stderr=output)
        self.running[name] = self.cleanup.enter_context(node)
        self.cleanup.callback(node.kill)

    def client(self, words: str) -> list[str]:
        return [str(self.binary), *words.split(), "--connect", ",".join(self.addresses.values())]

    def sample(self) -> Iterator[tuple[str, float]]:
        # The exit code is not 0 while a node is down.
        lines = subprocess.run(self.client("status --json"), capture_output=True, check=False).stdout
        statuses = {status["node"]: status for status in map(json.loads, lines.splitlines())}
        for name in NODES:
            counts, unknown = statuses.get(name, {}).get("counts") or {}, float("nan")
            yield f"{name} records", counts.get("keys", unknown)
            yield f"{name} memory", counts.get("memory_bytes", unknown) // 2**20
            yield f"{name} disk", disk_mib(self.directory / name)
            yield f"{name} compactions", counts.get("disk_compactions", unknown)


def preload(cluster: Cluster, workers: list[Worker]) -> None:
    path = cluster.directory / "sessions.tsv"
    with path.open("w") as file:
        file.write("key\tvalue\texpires_at_ms\n")
        file.writelines(row for worker in workers for row in worker.rows())
    subprocess.run([*cluster.client("import --w all"), path], stdout=sys.stderr, check=True)
    path.unlink()


def run_load(cluster: Cluster, workers: list[Worker], minutes: float) -> Iterator[Sample]:
    started = time.monotonic()
    with ThreadPoolExecutor(WORKERS) as pool:
        runs = [pool.submit(worker.run, cluster.port, started + 60 * minutes) for worker in workers]
        for number in range(1, SAMPLES + 1):
            minute = minutes * number / SAMPLES
            time.sleep(max(0, started + 60 * minute - time.monotonic()))
            latencies = [worker.latencies.pop() for worker in workers for _ in range(len(worker.latencies))]
            percentiles = statistics.quantiles(latencies, n=100) if latencies[1:] else [float("nan")] * 99
            yield {
                "minute": minute,
                "failures": sum(len(worker.failures) for worker in workers),
                "p50": 1_000 * percentiles[49],
                "p99": 1_000 * percentiles[98],
                **dict(cluster.sample()),
            }
            if number == OUTAGE[0]:
                cluster.running["n3"].kill()
            elif number == OUTAGE[1]:
                cluster.start("n3")
        for run in runs:
            run.result()


def check_sessions(cluster: Cluster, workers: list[Worker]) -> Iterator[str]:
    """Compares an export with the workers' models."""
    started, unseen = now_ms(), [worker.expiry.copy() for worker in workers]
    export = spawn(cluster.cleanup, *cluster.client("export - --prefix session: --format jsonl"))
    for count, row in enumerate(map(json.loads, export.stdout), 1):
        if count % 250_000 == 0:
            log(f"{count:,} sessions checked")
        worker, number = session_of(row["key"])
        expiry, unseen[worker][number] = unseen[worker][number], 0
        if expiry < started - MARGIN_MS:
            yield f"came back: {row}"
        elif row["value"] != value_of(row["key"]) or abs(row["expires_at_ms"] - expiry) > MARGIN_MS:
            yield f"has the wrong value, or should expire at {expiry}: {row}"
    if export.wait():
        yield "the export failed"
    ended = now_ms()
    if lost := sum(expiry > ended + MARGIN_MS for expiries in unseen for expiry in expiries):
        yield f"{lost:,} sessions are lost"


def check_levels(samples: list[Sample]) -> Iterator[str]:
    fifth = SAMPLES // 5
    for name in NODES:
        for figure, growth_max in GROWTH_MAX.items():
            values = [sample[f"{name} {figure}"] for sample in samples]
            before, last = max(values[-2 * fifth : -fifth]), max(values[-fifth:])
            if not last <= growth_max * before:
                yield f"{name}'s {figure} grew from {before:,.0f} to {last:,.0f}"
    if not samples[-1]["n1 compactions"] >= COMPACTIONS_MIN:
        yield f"n1 finished fewer than {COMPACTIONS_MIN} compactions"


def plot(table: Path, picture: Path, minutes: float) -> None:
    down, up = (minutes * sample / SAMPLES for sample in OUTAGE)
    script = Path(__file__).with_suffix(".gnuplot")
    subprocess.run(["gnuplot", "-c", script, table, picture, str(down), str(up)], check=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("directory", type=Path, help="a new directory for the nodes' data and logs, which is kept")
    add("--starling", type=executable, default="target/release/starling", help="the binary to run")
    add("--sessions", type=int, default=5_000_000, help="the number of live sessions")
    add("--rate", type=int, default=1_000, help="actions per second")
    add("--minutes", type=float, default=45, help="the length of the load")
    add("--plot", type=Path, help="write an SVG chart to this file")
    options = parser.parse_args()
    if options.plot and not shutil.which("gnuplot"):
        parser.error("--plot needs gnuplot")
    if options.directory.exists():
        parser.error(f"{options.directory} already exists")
    options.directory.mkdir(parents=True)
    # A collection of the large models would pause the workers.
    gc.disable()
    samples: list[Sample] = []
    with ExitStack() as cleanup, (options.directory / "samples.csv").open("w") as table:
        cluster = Cluster(cleanup, options.starling, options.directory)
        log(f"importing {options.sessions:,} sessions")
        sessions, rate = options.sessions // WORKERS, options.rate / WORKERS
        first_expiry = now_ms() + options.sessions // IMPORTED_PER_MS
        workers = [Worker(n, sessions, rate, first_expiry) for n in range(WORKERS)]
        preload(cluster, workers)
        for sample in run_load(cluster, workers, options.minutes):
            for output in (sys.stdout, table):
                if not samples:
                    print(*sample, sep=",", file=output)
                print(*(round(value, 2) for value in sample.values()), sep=",", file=output, flush=True)
            samples.append(sample)
        log(f"{sum(worker.commands for worker in workers):,} commands; checking every session")
        problems = [failure for worker in workers for failure in worker.failures]
        problems += [*check_levels(samples), *check_sessions(cluster, workers)]
        log(f"peak memory, MiB: {[peak_memory_mib(node.pid) for node in cluster.running.values()]}")
    if options.plot:
        plot(options.directory / "samples.csv", options.plot, options.minutes)
    if problems:
        raise SystemExit("\n".join([*problems[:50], f"{len(problems):,} problems"]))
    log("passed")


if __name__ == "__main__":
    main()
