#!/usr/bin/env python3
"""Measures the Redis gateway in front of a three-node lab. Needs Linux.

bench: throughput on 64 connections and on one. Needs valkey-benchmark, valkey-server and kvrocks.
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
from itertools import product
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
CLIENTS = {"64": "-c 64", "1": "-c 1 -P 64"}
PEERS = {
    "Kvrocks": "kvrocks --rocksdb.write_options.sync yes --replication-group-sync yes --log-level error",
    "Valkey": "valkey-server --appendonly yes --appendfsync always --save '' --logfile log",
}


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
            "--no-auth",
            "--pipelines",
            pipelines,
        ]
        gateway = spawn(cleanup, self.binary, "gateway", *flags)
        return gateway, int(gateway.stdout.readline().rsplit(":", 1)[1])

    def lab(self, *words):
        return run(self.binary, "lab", "--dir", self.directory, *words)


def start_peer(cleanup, name, directory, *flags):
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    directory.mkdir(parents=True)
    program, *settings = shlex.split(f"{PEERS[name]} --bind 127.0.0.1 --port {port}")
    spawn(cleanup, program, "--dir", directory, *settings, *flags)
    return port


def start_replicated_peer(cleanup, name, directory):
    port = start_peer(cleanup, name, directory / name / "primary")
    for replica in ["replica1", "replica2"]:
        start_peer(cleanup, name, directory / name / replica, "--slaveof", f"127.0.0.1 {port}")
    for _ in range(300):
        time.sleep(0.2)
        info = subprocess.run(["valkey-cli", "-p", str(port), "info"], capture_output=True, check=False)
        # Kvrocks lists only replicas that are online, and gives no state.
        is_online = name == "Kvrocks" or info.stdout.count(b"state=online") == 2
        if b"connected_slaves:2" in info.stdout and is_online:
            return port
    raise SystemExit(f"the replicas of {name} did not connect")


def measure(port, flags):
    """Returns requests per second, and the median latency in milliseconds."""
    report = run("valkey-benchmark", "-h", "127.0.0.1", "-p", str(port), "--csv", *shlex.split(flags))
    [row] = csv.DictReader(report.splitlines())
    return float(row["rps"]), float(row["p50_latency_ms"])


def bench(starling, peers, seconds, rounds):
    for port in [starling.port, *peers]:
        measure(port, f"-c 64 --sequential -n {KEYS} {WORKLOADS['SET']}")
    print("| command | connections | per second |", " | ".join(f"against {name}" for name in PEERS), "|")
    for (name, flags), (count, clients) in product(WORKLOADS.items(), CLIENTS.items()):
        # Without pipelines, an ordered gateway is the faster one.
        ports = [starling.port if count == "1" else starling.ordered_port, *peers]
        arguments = f"{clients} --duration {seconds} {flags}"
        windows = [[measure(port, arguments)[0] for port in ports] for _ in range(rounds)]
        cells = [name, count, f"{statistics.median(rates[0] for rates in windows):,.0f}"]
        for peer in range(1, len(ports)):
            ratios = [rates[0] / rates[peer] for rates in windows]
            cells.append(f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
        print("|", " | ".join(cells), "|", flush=True)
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
            peers = [start_replicated_peer(cleanup, name, Path(directory)) for name in PEERS]
            bench(starling, peers, options.seconds, options.rounds)
        else:
            sizes(starling, options.seconds)


if __name__ == "__main__":
    main()
