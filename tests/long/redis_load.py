#!/usr/bin/env python3
"""Measures the Redis gateway in front of a three-node lab. Needs Linux.

bench: throughput next to Valkey. Needs valkey-server and valkey-benchmark.
churn: memory and disk use under a stream of short-lived sessions.
"""

import argparse
import csv
import json
import os
import socket
import statistics
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

KEYS = 100_000
VALUE_BYTES = 1_024
WORKLOADS = {
    "SET, random keys": f"-t set -c 64 -r {KEYS} -d {VALUE_BYTES}",
    "GET, random keys": f"-t get -c 64 -r {KEYS}",
    "INCR, one key": "-t incr -c 64",
    "INCR, one key, one connection": "-t incr -c 1",
}
SESSIONS_PER_TICK = 50
TICKS_PER_SECOND = 20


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
        flags = ["--lab", self.directory, "--redis", "127.0.0.1:0", "--log", "warn"]
        self.gateway = spawn(cleanup, binary, "gateway", *flags)
        self.port = int(self.gateway.stdout.readline().rsplit(":", 1)[1])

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
    """Returns requests per second, and the 99th percentile of latency in milliseconds."""
    report = run("valkey-benchmark", "-h", "127.0.0.1", "-p", str(port), "--csv", *flags.split())
    [row] = csv.DictReader(report.splitlines())
    return float(row["rps"]), float(row["p99_latency_ms"])


def bench(starling, valkey_port, seconds, rounds):
    ports = [starling.port, valkey_port]
    for port in ports:
        measure(port, f"{WORKLOADS['SET, random keys']} --sequential -n {KEYS}")
    print("| workload | Starling | p99 | Valkey | p99 | ratio |")
    for name, flags in WORKLOADS.items():
        windows = [[measure(port, f"{flags} --duration {seconds}") for port in ports] for _ in range(rounds)]
        cells, rates = [name], []
        for results in zip(*windows, strict=True):
            rates.append(statistics.mean(rate for rate, _ in results))
            cells += [f"{rates[-1]:,.0f}/s", f"{max(p99 for _, p99 in results):.1f} ms"]
        print("|", " | ".join(cells), f"| {rates[0] / rates[1]:.2f} |", flush=True)
    connections = [connect(starling.port) for _ in range(1_000)]
    for _ in range(10):
        replies = call_each(connections, (f"SET {number} {'x' * VALUE_BYTES}" for number in range(1_000)))
        assert set(replies) == {"+OK"}, set(replies)
    print(f"gateway memory with 1,000 busy connections: {resident_mib(starling.gateway.pid)} MiB")


def churn(starling, minutes, outage_minutes, recovery_minutes):
    connections = [connect(starling.port) for _ in range(SESSIONS_PER_TICK)]
    print("| minute | keys/s | errors | n1 records | n1 memory, MiB | n1 disk, MiB | gateway memory, MiB |")
    for minute in range(minutes + outage_minutes + recovery_minutes):
        if minute in (minutes, minutes + outage_minutes):
            print(starling.lab("kill" if minute == minutes else "restart", "n3"), end="")
        started, replies = time.monotonic(), []
        for tick in range(60 * TICKS_PER_SECOND):
            time.sleep(max(0, started + tick / TICKS_PER_SECOND - time.monotonic()))
            value = os.urandom(VALUE_BYTES // 2).hex()
            sessions = (f"SET session:{os.urandom(16).hex()} {value} EX 10" for _ in connections)
            replies += call_each(connections, sessions)
        rate, errors = len(replies) / (time.monotonic() - started), len(replies) - replies.count("+OK")
        node = json.loads(starling.lab("--json", "status").splitlines()[0])
        # du fails if a file disappears meanwhile, but still prints the total.
        usage = subprocess.run(
            ["du", "-sm", starling.directory / "n1/data"], capture_output=True, check=False
        )
        sizes = [resident_mib(node["pid"]), int(usage.stdout.split()[0]), resident_mib(starling.gateway.pid)]
        print("", minute + 1, round(rate), errors, node["keys"], *sizes, "", sep=" | ", flush=True)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("mode", choices=["bench", "churn"])
    parser.add_argument("--starling", default="target/release/starling", help="the binary to measure")
    parser.add_argument("--seconds", type=int, default=15, help="bench: the length of each window")
    parser.add_argument("--rounds", type=int, default=3, help="bench: windows per store and workload")
    parser.add_argument("--minutes", type=int, default=15, help="churn: the time with all nodes up")
    parser.add_argument("--outage", type=int, default=5, help="churn: minutes without n3")
    parser.add_argument("--recovery", type=int, default=5, help="churn: minutes after n3 has returned")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as cleanup:
        starling = Starling(cleanup, options.starling, Path(directory))
        if options.mode == "bench":
            bench(
                starling, start_replicated_valkey(cleanup, Path(directory)), options.seconds, options.rounds
            )
        else:
            churn(starling, options.minutes, options.outage, options.recovery)


if __name__ == "__main__":
    main()
