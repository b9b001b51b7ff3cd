#!/usr/bin/env python3
"""Measures how one node's costs grow with its data: random keys of 40 bytes, and values of 100. Needs Linux.

costs: CPU per imported key and per Redis GET, peak memory, disk use, the time to serve after kill -9 at the end of
    an import, and the speed at which a second node joins. CPU time and memory include the Redis gateway.
expiry: the number of expired keys that are still stored, while new ones arrive next to the permanent keys.
"""

import argparse
import hashlib
import json
import os
import random
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path

from compare_builds import REPOSITORY, start_lab, summary
from redis_load import call_each, connect, spawn

GETS_IN_FLIGHT = 64
KEYS_PER_MSET = 100
# The crash follows the import of this many more keys.
KEYS_BEFORE_CRASH = 1_000_000
# Enough writes in flight to saturate a node.
PIPELINES, PIPELINE_DEPTH = 8, 64
# A server that uses less than this share of a core has finished its background work.
IDLE_SHARE = 0.1
SETTLE_SECONDS_MAX = 300
START_SECONDS_MAX = 900
REPORT_SECONDS = 20


def record(number: int) -> tuple[str, str]:
    text = hashlib.shake_128(number.to_bytes(8, "little")).hexdigest(70)
    return text[:40], text[40:]


def cpu_seconds(*pids: int) -> float:
    stats = (Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in pids)
    return sum(int(fields[11]) + int(fields[12]) for fields in stats) / os.sysconf("SC_CLK_TCK")


def peak_memory_mib(pid: int) -> int:
    words = Path(f"/proc/{pid}/status").read_text().split()
    return int(words[words.index("VmHWM:") + 1]) >> 10


def disk_mib(directory: Path) -> int:
    # du fails if a file disappears meanwhile, but still prints the total.
    return int(subprocess.run(["du", "-sm", directory], capture_output=True, check=False).stdout.split()[0])


class Starling:
    """A lab, of which n1 and the gateway are measured."""

    def __init__(self, cleanup: ExitStack, binary: Path, options: argparse.Namespace) -> None:
        self.lab = cleanup.enter_context(start_lab(binary, options, options.nodes))
        self.cleanup, self.directory = cleanup, self.lab.directory / "lab/n1/data"
        self.start_gateway()

    def start_gateway(self, *flags: str) -> None:
        self.port = self.lab.start_gateway(self.cleanup, *flags)
        self.pids = [self.status("pid"), self.lab.gateway.pid]

    def status(self, field: str, node: int = 0) -> int:
        return json.loads(self.lab.run("lab --dir lab --json status").splitlines()[node])[field]

    def load(self, keys: range) -> None:
        with tempfile.NamedTemporaryFile("w", dir=self.lab.directory, suffix=".tsv") as file:
            file.write("key\tvalue\n")
            file.writelines("\t".join(record(number)) + "\n" for number in keys)
            file.flush()
            self.lab.run(f"import {Path(file.name).name} --lab lab")

    def crash_and_restart(self) -> None:
        self.lab.run("lab --dir lab kill n1")
        self.lab.run("lab --dir lab restart n1")
        # The old gateway would add the time that it takes to reconnect.
        self.start_gateway()


class Kvrocks:
    """Kvrocks with synced writes, and a cache as large as Starling's default."""

    def __init__(self, cleanup: ExitStack, binary: Path, options: argparse.Namespace) -> None:
        self.cleanup, self.binary = cleanup, binary
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=options.scratch)))
        with socket.create_server(("127.0.0.1", 0)) as unused:
            self.port = unused.getsockname()[1]
        self.start()

    def start(self) -> None:
        flags = f"--bind 127.0.0.1 --port {self.port}"
        flags += " --rocksdb.write_options.sync yes --rocksdb.block_cache_size 200"
        paths = ["--dir", self.directory, "--log-dir", self.directory]
        self.process = spawn(self.cleanup, self.binary, *paths, *flags.split())
        self.pids = [self.process.pid]

    def load(self, keys: range) -> None:
        with connect(self.port) as connection:
            for first in keys[::KEYS_PER_MSET]:
                numbers = range(first, min(first + KEYS_PER_MSET, keys.stop))
                command = "MSET " + " ".join(word for number in numbers for word in record(number))
                replies = call_each([connection], [command])
                assert replies == ["+OK"], replies

    def crash_and_restart(self) -> None:
        self.process.kill()
        self.process.wait()
        self.start()


Store = Starling | Kvrocks


def await_reply(store: Store, command: str, expected: str) -> None:
    deadline, last = time.monotonic() + START_SECONDS_MAX, None
    while time.monotonic() < deadline:
        try:
            with connect(store.port) as connection:
                [last] = call_each([connection], [command])
        except ConnectionError as error:
            last = error
        if last == expected:
            return
        time.sleep(0.02)
    raise SystemExit(f"{command} did not succeed within {START_SECONDS_MAX} s: {last}")


def settle(store: Store) -> None:
    """Waits for flushes and compactions, so that their CPU time counts towards the work that caused them."""
    for _ in range(SETTLE_SECONDS_MAX):
        before = cpu_seconds(*store.pids)
        time.sleep(1)
        if cpu_seconds(*store.pids) - before < IDLE_SHARE:
            return
    print(f"the server is still busy after {SETTLE_SECONDS_MAX} s; its later work is not counted")


def run_gets(store: Store, keys: int, seconds: int, depth: int = 1) -> tuple[int, float]:
    """Returns the number of GETs, and the store's CPU time for each. Each connection has `depth` of them in flight."""
    connections = [connect(store.port) for _ in range(GETS_IN_FLIGHT // depth)]
    before, gets, until = cpu_seconds(*store.pids), 0, time.monotonic() + seconds
    while time.monotonic() < until:
        pipelines = [[record(random.randrange(keys)) for _ in range(depth)] for _ in connections]
        for connection, records in zip(connections, pipelines, strict=True):
            connection.write("".join(f"GET {key}\r\n" for key, _ in records).encode())
            connection.flush()
        for connection, records in zip(connections, pipelines, strict=True):
            for key, value in records:
                length = connection.readline().decode().strip()
                assert length == f"${len(value)}", (key, length)
                assert connection.readline().decode().strip() == value, key
        gets += GETS_IN_FLIGHT
    return gets, (cpu_seconds(*store.pids) - before) / gets


def join(store: Starling, keys: int, seconds_max: int) -> Iterator[tuple[str, float]]:
    """Adds a second node, which copies all keys."""
    started, copied = time.monotonic(), 0
    store.lab.run("lab --dir lab add n2")
    while copied < keys and time.monotonic() < started + seconds_max:
        time.sleep(1)
        copied = store.status("keys", node=1) or 0
    yield "join, keys/s", copied / (time.monotonic() - started)
    yield "join, peak memory of the new node, MiB", peak_memory_mib(store.status("pid", node=1))


def costs_of(store: Store, keys: int, options: argparse.Namespace) -> Iterator[tuple[str, float]]:
    seconds = options.seconds
    await_reply(store, "SET probe 1", "+OK")
    before = cpu_seconds(*store.pids)
    store.load(range(keys))
    first_gets, first_cost = run_gets(store, keys, seconds)
    settle(store)
    used = cpu_seconds(*store.pids) - before
    _, cost = run_gets(store, keys, seconds)
    yield "CPU per imported key, µs", (used - first_gets * cost) / keys * 1e6
    yield "CPU per GET right after the import, µs", first_cost * 1e6
    yield "CPU per GET later, µs", cost * 1e6
    yield "CPU per pipelined GET, µs", run_gets(store, keys, seconds, depth=GETS_IN_FLIGHT)[1] * 1e6
    if isinstance(store, Starling):
        store.start_gateway("--pipelines", "concurrent")
    yield "the same, concurrent in Starling, µs", run_gets(store, keys, seconds, GETS_IN_FLIGHT)[1] * 1e6
    yield "disk, MiB", disk_mib(store.directory)
    store.load(range(keys, keys := keys + KEYS_BEFORE_CRASH))
    yield "peak memory, MiB", sum(map(peak_memory_mib, store.pids))
    started = time.monotonic()
    store.crash_and_restart()
    await_reply(store, f"EXISTS {record(keys - 1)[0]}", ":1")
    await_reply(store, "SET probe 2", "+OK")
    yield "first read and write after kill -9, s", time.monotonic() - started
    settle(store)
    yield "peak memory after the restart, MiB", sum(map(peak_memory_mib, store.pids))
    if isinstance(store, Starling) and options.join_seconds:
        yield from join(store, keys, options.join_seconds)


def costs(options: argparse.Namespace) -> None:
    """Alternates between the stores, because the machine's speed drifts."""
    stores = [(Starling, binary) for binary in [options.starling, *options.beside]]
    peers = [(Kvrocks, options.kvrocks)] if options.kvrocks else []
    print("| keys | median (range) |", " | ".join(binary.name for _, binary in [*stores, *peers]), "|")
    for keys in options.keys:
        figures: dict[str, dict[Path, list[float]]] = {}
        for kind, binary in [*stores, *peers] * options.rounds:
            with ExitStack() as cleanup:
                for name, value in costs_of(kind(cleanup, binary, options), keys, options):
                    figures.setdefault(name, {}).setdefault(binary, []).append(value)
        for name, columns in figures.items():
            print(f"| {keys:,} | {name} |", " | ".join(map(summary, columns.values())), "|", flush=True)


def expiry_of(store: Starling, keys: int, rate: int, minutes: int) -> Iterator[list[float]]:
    """Writes keys that live for one second. GC may remove them a minute later, so their number should level off."""
    store.load(range(keys))
    settle(store)
    port = store.lab.start_gateway(store.cleanup, "--pipelines", "concurrent")
    connections = cycle([connect(port) for _ in range(PIPELINES)])
    node, started, written = store.status("pid"), time.monotonic(), 0
    for second in range(REPORT_SECONDS, 60 * minutes + 1, REPORT_SECONDS):
        written_before, cpu_before = written, cpu_seconds(node)
        while time.monotonic() < started + second:
            connection = next(connections)
            if written >= PIPELINES * PIPELINE_DEPTH:
                replies = {connection.readline() for _ in range(PIPELINE_DEPTH)}
                assert replies == {b"+OK\r\n"}, replies
            records = (record(keys + written + number) for number in range(PIPELINE_DEPTH))
            connection.write("".join(f"SET {key} {value} EX 1\r\n" for key, value in records).encode())
            connection.flush()
            written += PIPELINE_DEPTH
            time.sleep(max(0, started + written / rate - time.monotonic()))
        new, cpu = written - written_before, cpu_seconds(node) - cpu_before
        yield [second, new / REPORT_SECONDS, written, store.status("keys") - keys, 100 * cpu / REPORT_SECONDS]


def expiry(options: argparse.Namespace) -> None:
    print("| binary | permanent keys | second | new keys/s | written | still stored | node CPU, % |")
    for keys in options.keys:
        for binary in [options.starling, *options.beside]:
            with ExitStack() as cleanup:
                for row in expiry_of(Starling(cleanup, binary, options), keys, options.rate, options.minutes):
                    cells = " | ".join(f"{cell:,.0f}" for cell in [keys, *row])
                    print(f"| {binary.name} | {cells} |", flush=True)


def executable(text: str) -> Path:
    if not os.access(text, os.X_OK):
        raise argparse.ArgumentTypeError(f"{text} is not the path of an executable")
    return Path(text).resolve()


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("mode", choices=["costs", "expiry"])
    add("--starling", type=executable, default="target/release/starling", help="the binary to measure")
    add("--beside", type=executable, action="append", default=[], help="another binary, such as a release")
    add("--keys", type=int, nargs="+", default=[100_000, 1_000_000, 4_000_000], help="the sizes to measure")
    add("--kvrocks", type=executable, help="costs: the path of kvrocks, to measure it too")
    add("--seconds", type=int, default=20, help="costs: the length of the window of GETs")
    add("--rounds", type=int, default=3, help="costs: runs per store and size")
    add("--join-seconds", type=int, default=180, help="costs: the time limit for the join; 0 skips it")
    add("--nodes", type=int, default=1, choices=[1, 2, 3], help="expiry: the number of nodes and replicas")
    add("--rate", type=int, default=1_000, help="expiry: new keys per second, if the node keeps up")
    add("--minutes", type=int, default=4, help="expiry: the length of each run")
    options = parser.parse_args()
    if options.mode == "costs" and options.nodes > 1:
        parser.error("costs measures one node, so it takes no --nodes")
    # The system's temporary directory may be in memory, where syncs are free.
    (REPOSITORY / "target").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=REPOSITORY / "target") as scratch:
        options.scratch = Path(scratch)
        (costs if options.mode == "costs" else expiry)(options)


if __name__ == "__main__":
    main()
