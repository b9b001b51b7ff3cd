#!/usr/bin/env python3
"""Measures whether gets of a cached key wait for other disk work. Needs Linux and cc.

Three nodes with a small cache hold --keys keys. During each workload, every sync takes 400 ms longer and every read
from a file 10 ms. One client reads a cached key from n1 alone, so that no other replica can hide a stall.
In cold-gets, it instead shares a Redis gateway, and so its messages, with clients that read uncached keys.
"""

import argparse
import base64
import json
import os
import random
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from compare_builds import REPOSITORY
from growth import executable, record
from redis_load import call_each, connect

SYNC_MICROS, READ_MICROS = 400_000, 10_000
DISK = """cache_bytes = 16777216
checkpoint_interval_ms = 5000
compact_percent = 150
compact_floor_bytes = 1048576"""
# GC leaves a tombstone alone for a minute.
WAIT_SECONDS_MAX = 150
# Their values are several times the size of the cache.
COLD_KEYS = 25_000


class Cluster:
    def __init__(self, cleanup: ExitStack, binary: Path, directory: Path) -> None:
        self.cleanup, self.binary, self.directory = cleanup, binary, directory
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self.background: list[subprocess.Popen[bytes]] = []
        self.addresses = {name: free_address() for name in ["n1", "n2", "n3"]}
        self.environment = os.environ | {
            "STARLING_CONFIG_DIR": str(directory / "config"),
            "STARLING_CONNECT": ",".join(self.addresses.values()),
        }
        source = REPOSITORY / "tests/support/faulty_disk.c"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", directory / "disk.so", source, "-ldl"], check=True)
        for name in self.addresses:
            self.start(name)
        self.run("status --wait 60s")

    def start(self, name: str, flags: str = "") -> None:
        seeds = json.dumps(list(self.addresses.values()))
        settings = f'name = "{name}"\ndata = "{name}"\nlisten = "{self.addresses[name]}"\nseeds = {seeds}'
        (self.directory / f"{name}.toml").write_text(f"{settings}\nfound = 3\n[disk]\n{DISK}\n")
        faults = {"LD_PRELOAD": "./disk.so", "SLOW_SYNCS_FILE": "syncs", "SLOW_READS_FILE": "reads"}
        self.nodes[name] = self.spawn(f"node --config {name}.toml {flags}", f"{name}.log", faults)

    def spawn(self, words: str, log: str, environment: dict[str, str]) -> subprocess.Popen[bytes]:
        with (self.directory / log).open("a") as output:
            process = subprocess.Popen(
                [self.binary, *words.split()],
                cwd=self.directory,
                env=self.environment | environment,
                stdout=output,
                stderr=output,
            )
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return process

    def run(self, words: str, check: bool = True) -> str:
        command = [self.binary, *words.split()]
        ran = subprocess.run(
            command, cwd=self.directory, env=self.environment, capture_output=True, text=True, check=False
        )
        if check and ran.returncode:
            raise SystemExit(f"{words}: {ran.stderr}")
        return ran.stdout

    def in_background(self, words: str) -> None:
        self.background.append(self.spawn(words, "background.log", {}))

    def count(self, name: str, node: str = "n1") -> int:
        statuses = map(json.loads, self.run("status --json", check=False).splitlines())
        return sum((status.get("counts") or {}).get(name, 0) for status in statuses if status["node"] == node)

    def file(self, name: str, records: Iterable[tuple[str, str]]) -> str:
        (self.directory / name).write_text("".join(f"{key}\t{value}\n" for key, value in records))
        return name

    def slow_down(self) -> None:
        (self.directory / "syncs").write_text(str(SYNC_MICROS))
        (self.directory / "reads").write_text(str(READ_MICROS))
        for segment in self.directory.glob("n?/*/values/*"):
            with ExitStack() as opened:
                try:
                    file = opened.enter_context(segment.open("rb"))
                except FileNotFoundError:
                    continue
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def recover(self) -> None:
        for name in ["syncs", "reads"]:
            (self.directory / name).unlink()
        while self.background:
            self.background.pop().kill()
        self.run("status --wait 5m")

    def logged(self, text: str, nodes: str = "n?") -> int:
        return sum(path.read_text().count(text) for path in self.directory.glob(f"{nodes}.log"))

    def totals(self) -> list[int]:
        """Suspicions, and the KiB that n1 has read from the disk and written to it."""
        io = Path(f"/proc/{self.nodes['n1'].pid}/io").read_text().split()
        kib = [int(io[io.index(name) + 1]) >> 10 for name in ["read_bytes:", "write_bytes:"]]
        return [self.logged("health=Suspect"), *kib]


def free_address() -> str:
    with socket.socket(type=socket.SOCK_DGRAM) as unused:
        unused.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{unused.getsockname()[1]}"


def wait_until(what: str, has_started: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not has_started():
        if time.monotonic() > deadline:
            raise SystemExit(f"{what} did not start within {WAIT_SECONDS_MAX} s")
        time.sleep(0.2)


def records(prefix: str, count: int) -> Iterator[tuple[str, str]]:
    return ((prefix + key, value) for key, value in map(record, range(count)))


def key_with_hash(hashed: int) -> bytes:
    """Inverts XXH3, which is a bijection on keys of eight bytes."""
    mask, inverse = (1 << 64) - 1, pow(0x9FB21C651E98DF25, -1, 1 << 64)
    number = (hashed ^ hashed >> 28 ^ hashed >> 56) * inverse & mask
    number = (number ^ ((number >> 35) + 8)) * inverse & mask
    for power in range(6):
        rotations = [(bits << power) % 64 for bits in (49, 24)]
        first, second = ((number << bits | number >> (64 - bits)) & mask for bits in rotations)
        number ^= first ^ second
    number ^= 0x1CAD21F72C81017C ^ 0xDB979083E96DD4DE
    return (number >> 32 | number << 32 & mask).to_bytes(8, "little")


# Each workload prepares on a fast disk, and yields. It is resumed on the slow disk for as long as it yields again.
Workload = Iterator[bool]


def listings(cluster: Cluster, keys: int) -> Workload:
    yield True
    cluster.in_background("bench --mix put --no-preload --keys 1000000 --rate 20 --seconds 600")
    while True:
        cluster.run("list old/a --limit 1000", check=False)
        yield True


def new_import(cluster: Cluster, keys: int) -> Workload:
    file = cluster.file("new.tsv", records("new/", 2 * keys))
    yield True
    cluster.in_background(f"import {file}")


def repeated_import(cluster: Cluster, keys: int) -> Workload:
    yield True
    cluster.in_background("import old.tsv")


def rebuild(cluster: Cluster, keys: int) -> Workload:
    cluster.nodes["n3"].kill()
    cluster.nodes["n3"].wait()
    subprocess.run(["rm", "-r", cluster.directory / "n3"], check=True)
    cluster.start("n3", "--recover")
    wait_until("the rebuild", lambda: cluster.count("keys", "n3") > 0)
    yield True


def gc(cluster: Cluster, keys: int) -> Workload:
    cluster.run("delete --prefix old/ --yes")
    before = cluster.count("keys")
    wait_until("GC", lambda: 0 < cluster.count("keys") < before)
    yield True


def compaction(cluster: Cluster, keys: int) -> Workload:
    """Imports, because `bench` would overwrite the probe's key too, and gets would wait for that sync."""
    before = cluster.logged("compacting the value log", "n1")

    def overwrite_until_compacting() -> bool:
        if not cluster.background or cluster.background[-1].poll() is not None:
            values = ((f"large/{n}", base64.b64encode(os.urandom(6_000)).decode()) for n in range(5_000))
            cluster.in_background(f"import {cluster.file('large.tsv', values)} --in-flight 16")
        return cluster.logged("compacting the value log", "n1") > before

    wait_until("a compaction", overwrite_until_compacting)
    yield True


def crowded_slot(cluster: Cluster, keys: int) -> Workload:
    encoded = [base64.b64encode(key_with_hash(1 << 63 | number)).decode() for number in range(keys)]
    halves = [cluster.file(f"{half}.tsv", ((key, "dg==") for key in encoded[half::2])) for half in (0, 1)]
    cluster.run(f"import --base64 {halves[0]}")
    yield True
    cluster.in_background(f"import --base64 {halves[1]}")


WORKLOADS = {
    workload.__name__.replace("_", "-"): workload
    for workload in [listings, new_import, repeated_import, rebuild, compaction, gc, crowded_slot]
}


def measure(cluster: Cluster, name: str, options: argparse.Namespace) -> None:
    gets = "bench --json --mix get --keys 1 --r one --via n1 --rate 200"
    workload = WORKLOADS[name](cluster, options.keys)
    next(workload)
    cluster.run(f"{gets} --seconds 1")
    before = cluster.totals()
    cluster.slow_down()
    next(workload, None)
    with ThreadPoolExecutor() as pool:
        probe = pool.submit(cluster.run, f"{gets} --no-preload --seconds {options.seconds}", False)
        while not probe.done() and next(workload, None):
            pass
    result = json.loads(probe.result())
    latencies = [round(result["get"][mark] / 1000) for mark in ["p99_us", "max_us"]]
    report(cluster, [name, *latencies, result["failed"]], before)


def report(cluster: Cluster, cells: list[object], before: list[int]) -> None:
    changes = [now - earlier for now, earlier in zip(cluster.totals(), before, strict=True)]
    print("|", " | ".join(map(str, [*cells, *changes])), "|", flush=True)
    cluster.recover()


def measure_cold_gets(cluster: Cluster, options: argparse.Namespace) -> None:
    values = ((f"cold/{n}", base64.b64encode(os.urandom(3_000)).decode()) for n in range(COLD_KEYS))
    cluster.run(f"import {cluster.file('cold.tsv', values)}")
    cluster.spawn("gateway --redis 127.0.0.1:0 --no-auth --log error", "gateway.log", {})
    log = cluster.directory / "gateway.log"
    wait_until("the gateway", lambda: "REDIS_URL" in log.read_text())
    port = int(log.read_text().rsplit(":", 1)[1])
    probe, cold = [connect(port)], [connect(port) for _ in range(16)]
    cluster.run("set cached value")
    before, latencies, failed = cluster.totals(), [], 0
    cluster.slow_down()
    until = time.monotonic() + options.seconds

    def read_cold_keys() -> None:
        while time.monotonic() < until:
            call_each(cold, [f"STRLEN cold/{random.randrange(COLD_KEYS)}" for _ in cold])

    with ThreadPoolExecutor() as pool:
        readers = pool.submit(read_cold_keys)
        while (started := time.monotonic()) < until:
            failed += call_each(probe, ["STRLEN cached"]) != [":5"]
            latencies.append(1_000 * (time.monotonic() - started))
            time.sleep(0.001)
        readers.result()
    marks = [round(statistics.quantiles(latencies, n=100)[-1]), round(max(latencies))]
    report(cluster, ["cold-gets", *marks, failed], before)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    names = ["cold-gets", *WORKLOADS]
    add("--only", nargs="+", choices=names, default=names, help="the workloads to run")
    add("--starling", type=executable, default="target/release/starling", help="the binary to measure")
    add("--keys", type=int, default=200_000, help="the number of keys, also in the crowded slot")
    add("--seconds", type=int, default=30, help="the length of each workload")
    options = parser.parse_args()
    (REPOSITORY / "target").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=REPOSITORY / "target") as scratch, ExitStack() as cleanup:
        cluster = Cluster(cleanup, options.starling, Path(scratch))
        cluster.run(f"import {cluster.file('old.tsv', records('old/', options.keys))}")
        print("| next to | p99, ms | slowest, ms | failed | suspicions | KiB read | KiB written |")
        for name in options.only:
            if name in WORKLOADS:
                measure(cluster, name, options)
            else:
                measure_cold_gets(cluster, options)


if __name__ == "__main__":
    main()
