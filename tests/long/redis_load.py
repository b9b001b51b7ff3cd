#!/usr/bin/env python3
"""Measures the Redis gateway in front of a three-node lab. Needs Linux.

bench: throughput next to Valkey, on 64 connections and on one. Needs valkey-server and valkey-benchmark.
sizes: the latency of a sorted set's commands by its size. Needs valkey-benchmark.
"""

import argparse
import csv
import os
import shlex
import socket
import statistics
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

KEYS = 100_000
VALUE_BYTES = 1_024
LIMITER = (
    "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 600) end return n"
)
WORKLOADS = {
    "SET": f"-t set -r {KEYS} -d {VALUE_BYTES}",
    "GET": f"-t get -r {KEYS}",
    "Lua rate limiter": f'-r {KEYS // 10} EVAL "{LIMITER}" 1 rate:__rand_int__',
    "INCR, one key": "-t incr",
}
MANY, ONE = "-c 64", "-c 1 -P 64"


def run(*command):
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def spawn(cleanup, *command):
    process = cleanup.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    cleanup.callback(process.terminate)
    return process


def connect(port):
    return socket.create_connection(("127.0.0.1", port)).makefile("rwb")


def call_each(connections, commands):
    """Sends one command on each connection, and returns the one-line replies."""
    for connection, command in zip(connections, commands, strict=True):
        connection.write(f"{command}\r\n".encode())
        connection.flush()
    return [connection.readline().decode().strip() for connection in connections]


def resident_mib(pid):
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE") >> 20


class Starling:
    def __init__(self, cleanup, binary, directory):
        self.binary, self.directory = binary, directory / "lab"
        self.lab("--nodes", "3", "--detach")
        cleanup.callback(self.lab, "stop")
        self.gateway, self.port = self.start_gateway(cleanup, "concurrent")
        _, self.ordered_port = self.start_gateway(cleanup, "ordered")

    def start_gateway(self, cleanup, pipelines):
        flags = [
            "--lab",
            self.directory,
            "--redis",
            "127.0.0.1:0",
            "--log",
            "error",
            "--pipelines",
            pipelines,
        ]
        gateway = spawn(cleanup, self.binary, "gateway", *flags)
        return gateway, int(gateway.stdout.readline().rsplit(":", 1)[1])

    def lab(self, *words):
        return run(self.binary, "lab", "--dir", self.directory, *words)


def start_valkey(cleanup, directory, *flags):
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    directory.mkdir()
    settings = f"--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always --logfile log"
    spawn(cleanup, "valkey-server", "--dir", directory, *settings.split(), "--save", "", *flags)
    return port


def start_replicated_valkey(cleanup, directory):
    port = start_valkey(cleanup, directory / "primary")
    for name in ["replica1", "replica2"]:
        start_valkey(cleanup, directory / name, "--replicaof", "127.0.0.1", str(port))
    for _ in range(300):
        time.sleep(0.2)
        info = subprocess.run(["valkey-cli", "-p", str(port), "info"], capture_output=True, check=False)
        if info.stdout.count(b"state=online") == 2:
            return port
    raise SystemExit("Valkey's replicas did not connect")


def measure(port, flags):
    """Returns requests per second, and the median latency in milliseconds."""
    report = run("valkey-benchmark", "-h", "127.0.0.1", "-p", str(port), "--csv", *shlex.split(flags))
    [row] = csv.DictReader(report.splitlines())
    return float(row["rps"]), float(row["p50_latency_ms"])


def bench(starling, valkey_port, seconds, rounds):
    ports = [starling.port, valkey_port]
    for port in ports:
        measure(port, f"-c 64 --sequential -n {KEYS} {WORKLOADS['SET']}")
    # Without pipelines, an ordered gateway is the faster one.
    setups = [(starling.ordered_port, MANY), (starling.port, ONE), (valkey_port, MANY), (valkey_port, ONE)]
    print("| per second | Starling, 64 connections | one | ratio | Valkey, 64 connections | one |")
    for name, flags in WORKLOADS.items():
        runs = [(port, f"{clients} --duration {seconds} {flags}") for port, clients in setups]
        windows = [[measure(*arguments)[0] for arguments in runs] for _ in range(rounds)]
        cells = [f"{statistics.median(rates):,.0f}" for rates in zip(*windows, strict=True)]
        ratios = [one / many for many, one, *_ in windows]
        cells.insert(2, f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
        print("|", " | ".join([name, *cells]), "|", flush=True)
    connections = [connect(starling.port) for _ in range(1_000)]
    for _ in range(10):
        replies = call_each(connections, (f"SET {number} {'x' * VALUE_BYTES}" for number in range(1_000)))
        assert set(replies) == {"+OK"}, set(replies)
    print(f"gateway memory with 1,000 busy connections: {resident_mib(starling.gateway.pid)} MiB")


def fill_sorted_set(port, key, size):
    for first in range(0, size, 2_000):
        members = " ".join(f"{n} m:{n:012}" for n in range(first, min(first + 2_000, size)))
        [added] = call_each([connect(port)], [f"ZADD {key} {members}"])
        assert added.startswith(":"), added


def sizes(starling, seconds):
    print("| members | ZSCORE | ZADD |")
    for size in [100, 1_000, 10_000, 30_000]:
        add = f"-r {size} ZADD board{size} __rand_int__ m:__rand_int__"
        fill_sorted_set(starling.port, f"board{size}", size)
        read = f"-r {size} ZSCORE board{size} m:__rand_int__"
        latencies = [measure(starling.port, f"-c 1 --duration {seconds} {flags}")[1] for flags in (read, add)]
        print(f"| {size:,} |", " | ".join(f"{latency:.1f} ms" for latency in latencies), "|", flush=True)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("mode", choices=["bench", "sizes"])
    parser.add_argument("--starling", default="target/release/starling", help="the binary to measure")
    parser.add_argument("--seconds", type=int, default=15, help="the length of each window")
    parser.add_argument("--rounds", type=int, default=3, help="bench: windows per store and workload")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as cleanup:
        starling = Starling(cleanup, options.starling, Path(directory))
        if options.mode == "bench":
            bench(
                starling, start_replicated_valkey(cleanup, Path(directory)), options.seconds, options.rounds
            )
        else:
            sizes(starling, options.seconds)


if __name__ == "__main__":
    main()
