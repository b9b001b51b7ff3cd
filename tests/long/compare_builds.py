#!/usr/bin/env python3
"""Measures Starling binaries side by side, each on fresh labs. Needs Linux.

memory: puts and gets of cached keys, at full load and one at a time.
gets: gets of cached keys, with 1, 64 and 256 in flight.
many-keys: a listing, an export, a prefix deletion, and a restore of the deleted keys, with --keys keys.
ten-times: the CPU time and memory of the first three of these on --keys keys, against a tenth as many keys of the
    same cluster. A deletion includes the GC of its tombstones.
attempts: the extra attempts that a healthy cluster receives at full load. Needs valkey-benchmark.
large-values: puts of 256 KiB.
large-data: puts of --keys keys, against the rate for keys that fit in the cache.
slow-disk: gets of cached keys next to gets of uncached ones, while each disk read takes 2 ms longer. Needs cc.
restore: a restore of 200,000 keys into an empty cluster, against their import.
gateway: Redis commands on 64 connections. Needs valkey-benchmark, like the next three.
pipelines: 64 Redis commands at a time on one connection, with default settings. In the mix with hot keys, every
    eighth command uses one of four keys that another gateway keeps incrementing.
collections: 100 changes to a sorted set of 10,000 members, as a pipeline and as one command.
flush: FLUSHDB, against writing its keys.
transactions: the latency of a transaction that increments 2, 100 or 10,000 keys, through each interface.
cluster-size: CPU per put on 3 nodes, on 12, and on four clusters of 3 that share the machine.
"""

import argparse
import json
import os
import random
import re
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import cycle
from pathlib import Path
from urllib.request import Request, urlopen

import redis_load

REPOSITORY = Path(__file__).resolve().parents[2]
CACHED_KEYS = 100_000
RESTORED_KEYS = 200_000
REDIS_KEYS = 20_000
SETTLE_SECONDS_MAX = 900
REDIS_COMMANDS = {
    "SET": "-d 1024 -t set",
    "GET": "-t get",
    "HSET": "HSET hash:__rand_int__ user ada",
    "Lua rate limiter": f'EVAL "{redis_load.LIMITER}" 1 rate:__rand_int__',
    "INCR": "-t incr",
}


class Lab:
    def __init__(self, binary, directory, environment):
        self.binary, self.directory, self.environment = binary, directory, environment

    def run(self, words):
        command = [self.binary, *words.split()]
        environment = os.environ | self.environment
        ran = subprocess.run(command, cwd=self.directory, env=environment, stdout=subprocess.PIPE, check=True)
        return ran.stdout

    def timed(self, words):
        started = time.monotonic()
        self.run(f"{words} --lab lab")
        return time.monotonic() - started

    def costs(self, words):
        """The command's time, the CPU time of it and all nodes, and its own peak memory in MiB."""
        nodes_before, started = self.cpu_seconds(), time.monotonic()
        command = [self.binary, *words.split(), "--lab", "lab"]
        with subprocess.Popen(command, cwd=self.directory, stdout=subprocess.DEVNULL) as process:
            peak_kib = 0
            # `ru_maxrss` would include the memory of this script, from before the `exec`.
            while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
                peak_kib = max(peak_kib, peak_memory_kib(process.pid))
                time.sleep(0.01)
        (_, status, usage), seconds = ended, time.monotonic() - started
        if status:
            raise SystemExit(f"{words} failed")
        cpu = usage.ru_utime + usage.ru_stime + self.cpu_seconds() - nodes_before
        return {"s": seconds, "CPU, s": cpu, "client's memory, MiB": peak_kib / 1024}

    def bench(self, flags):
        result = json.loads(self.run(f"bench --lab lab --json {flags}"))
        if result["failed"]:
            raise SystemExit(f"{result['failed']} operations failed: {result['last_failure']}")
        return result

    def start_gateway(self, cleanup, *options):
        flags = ["--lab", self.directory / "lab", "--redis", "127.0.0.1:0", "--log", "error"]
        # Builds before 0.7.0 have none of these flags, and behave as if they were given.
        if b"--no-auth" in self.run("gateway --help"):
            flags += ["--no-auth", "--allow-non-atomic", "--allow-full-flush"]
        self.gateway = redis_load.spawn(cleanup, self.binary, "gateway", *flags, *options)
        return int(self.gateway.stdout.readline().rsplit(":", 1)[1])

    def attempts(self, operation):
        urls = re.findall(r"N\d+=(http://\S+)", self.run("lab --dir lab http").decode())
        metrics = "".join(urlopen(f"{url}/metrics").read().decode() for url in urls)
        series = rf'^starling_requests_total{{operation="{operation}".* (\d+)$'
        return sum(map(int, re.findall(series, metrics, re.MULTILINE)))

    def statuses(self):
        return [json.loads(line) for line in self.run("lab --dir lab --json status").splitlines()[:3]]

    def pids(self):
        return [status["pid"] for status in self.statuses()]

    def settle(self, keys):
        """Waits until the nodes are idle, and store only this many records. Returns their CPU time until then."""
        began, deadline = self.cpu_seconds(), time.monotonic() + SETTLE_SECONDS_MAX
        while time.monotonic() < deadline:
            before = self.cpu_seconds()
            time.sleep(2)
            if self.cpu_seconds() - before < 0.2 and all(node["keys"] == keys for node in self.statuses()):
                return self.cpu_seconds() - began
        raise SystemExit(f"the nodes have not settled after {SETTLE_SECONDS_MAX} s: {self.statuses()}")

    def cpu_seconds(self):
        fields = [Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in self.pids()]
        return sum(int(stat[11]) + int(stat[12]) for stat in fields) / os.sysconf("SC_CLK_TCK")

    def peak_memory_mib(self):
        return max(map(peak_memory_kib, self.pids())) >> 10


def peak_memory_kib(pid):
    """Zero for a process that has exited."""
    found = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) if found else 0


@contextmanager
def start_lab(binary, options, nodes=3, **environment):
    with tempfile.TemporaryDirectory(dir=options.scratch) as directory:
        lab = Lab(binary, Path(directory), environment)
        lab.run(f"lab --dir lab --nodes {nodes} --detach")
        try:
            yield lab
        finally:
            lab.run("lab --dir lab kill all")
            lab.run("lab --dir lab stop")


def memory(binary, options):
    with start_lab(binary, options) as lab:
        flags = f"--keys {CACHED_KEYS} --seconds {options.seconds}"
        put, get = lab.bench(f"--mix put {flags}"), lab.bench(f"--mix get --no-preload {flags}")
        alone = lab.bench(f"--mix half --in-flight 1 --keys 1000 --seconds {options.seconds}")
        return {
            "puts/s": put["per_second"],
            "gets/s": get["per_second"],
            "unloaded put p50, µs": alone["put"]["p50_us"],
            "unloaded get p50, µs": alone["get"]["p50_us"],
            "peak memory, MiB": lab.peak_memory_mib(),
        }


def gets(binary, options):
    with start_lab(binary, options) as lab:
        lab.bench("--mix get --seconds 1")
        flags = f"--mix get --no-preload --seconds {options.seconds} --in-flight"
        return {
            f"{count} in flight, per s": lab.bench(f"{flags} {count}")["per_second"] for count in [1, 64, 256]
        }


def many_keys(binary, options):
    write_records(options.scratch, options.keys)
    with start_lab(binary, options) as lab:
        lab.timed("import ../records.tsv")
        lab.timed("backup backups")
        commands = ["list --count", "export keys.jsonl", "delete --prefix key: --yes", "restore backups"]
        return {
            f"{words.split()[0]}, {name}": cost
            for words in commands
            for name, cost in lab.costs(words).items()
        }


def ten_times(binary, options):
    # The two prefixes are interleaved, so that the same share of each is still in the memtable.
    few_keys, prefixes = options.keys // 10, ["few:"] + 10 * ["many:"]
    write_records(options.scratch, 11 * few_keys, prefixes)
    with start_lab(binary, options) as lab:
        lab.timed("import ../records.tsv")
        lab.settle(11 * few_keys)

        def costs(words, prefix, keys_left):
            figures = lab.costs(words.format(prefix))
            if words.startswith("delete"):
                figures["CPU, s"] += lab.settle(keys_left)
            return figures

        figures = {}
        for words in ["list --count {}", "export - --prefix {}", "delete --prefix {} --yes"]:
            few, many = costs(words, "few:", 10 * few_keys), costs(words, "many:", 0)
            figures[f"{words.split()[0]}, CPU per key of the few, µs"] = few["CPU, s"] / few_keys * 1e6
            for name in ["CPU, s", "client's memory, MiB"]:
                figures[f"{words.split()[0]}, ratio of {name}"] = many[name] / few[name]
        return figures


def write_records(directory, count, prefixes=("key:",)):
    keys = (f"{prefix}{number:08}" for number, prefix in zip(range(count), cycle(prefixes)))
    rows = (f"{key}\t{os.urandom(50).hex()}\n" for key in keys)
    (directory / "records.tsv").write_text("key\tvalue\n" + "".join(rows))


def attempts(binary, options):
    with start_lab(binary, options) as lab, ExitStack() as cleanup:
        lab.bench("--mix put --seconds 1")
        shares = {}
        for mix in ["put", "get"]:
            before = lab.attempts(mix)
            flags = f"--mix {mix} --in-flight 256 --no-preload --warm-up 0 --seconds {options.seconds}"
            operations = lab.bench(flags)["operations"]
            shares[mix] = (lab.attempts(mix) - before) / operations
        # Each key is written once, so that the gateway cannot combine commands.
        flags = f"-c 256 -d 1024 -t set --sequential -r {REDIS_KEYS} -n {REDIS_KEYS}"
        redis_load.measure(lab.start_gateway(cleanup), flags)
        shares["Redis SET"] = lab.attempts("conditional") / REDIS_KEYS
        return {f"extra attempts per 100 of {name}": 100 * (share - 1) for name, share in shares.items()}


def large_values(binary, options):
    with start_lab(binary, options) as lab:
        put = lab.bench(f"--mix put --value-size 262144 --keys 2000 --seconds {options.seconds}")
        return {
            "puts/s": put["per_second"],
            "CPU per put, µs": put["nodes_cpu_us_per_operation"],
            "peak memory, MiB": lab.peak_memory_mib(),
        }


def large_data(binary, options):
    def rate(keys):
        with start_lab(binary, options) as lab:
            return lab.bench(f"--mix put --keys {keys} --seconds {options.seconds}")["per_second"]

    cached, uncached = rate(CACHED_KEYS), rate(options.keys)
    return {"puts/s": uncached, "share of the cached rate": uncached / cached}


def slow_disk(binary, options):
    library, delay = options.scratch / "faulty_disk.so", options.scratch / "delay"
    source = REPOSITORY / "tests/support/faulty_disk.c"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
    with start_lab(binary, options, LD_PRELOAD=str(library), SLOW_READS_FILE=str(delay)) as lab:
        # The values are 2.3 times the size of the cache, and the first five are read often enough to stay in it.
        gets = "--mix get --value-size 16384"
        lab.bench(f"{gets} --keys 30000 --seconds 1")
        delay.write_text("2000")
        for segment in lab.directory.glob("lab/*/data/*/values/*"):
            with segment.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        gets += f" --no-preload --seconds {options.seconds}"
        with ThreadPoolExecutor() as pool:
            cached, mixed = pool.map(lab.bench, [f"{gets} --keys 5 --rate 200", f"{gets} --keys 30000"])
        delay.unlink()
        return {
            "cached get p50, µs": cached["get"]["p50_us"],
            "cached get p99, µs": cached["get"]["p99_us"],
            "random gets/s": mixed["per_second"],
        }


def restore(binary, options):
    write_records(options.scratch, RESTORED_KEYS)
    with start_lab(binary, options) as source:
        imported = source.timed("import ../records.tsv")
        source.timed("backup backups")
        with start_lab(binary, options) as target:
            restored = target.timed(f"restore ../{source.directory.name}/backups")
    return {"import, s": imported, "restore, s": restored, "restore / import": restored / imported}


def gateway(binary, options):
    with start_lab(binary, options) as lab, ExitStack() as cleanup, ThreadPoolExecutor() as pool:
        ports = [lab.start_gateway(cleanup) for _ in range(3)]

        def rate(gateways, command):
            flags = f"-c {64 // gateways} --duration {options.seconds} {command}"
            return sum(pool.map(lambda port: redis_load.measure(port, flags)[0], ports[:gateways]))

        figures = {}
        for name, command in REDIS_COMMANDS.items():
            redis_load.measure(ports[0], f"-c 64 --sequential -n {REDIS_KEYS} -r {REDIS_KEYS} {command}")
            figures[f"{name}/s"] = rate(1, f"-r {REDIS_KEYS} {command}")
        return figures | {
            "INCR/s, new keys": rate(1, "-r 1000000000 -t incr"),
            "INCR/s, one key": rate(1, "-t incr"),
            "INCR/s, three gateways": rate(3, f"-r {REDIS_KEYS} -t incr"),
            "INCR/s, three gateways, one key": rate(3, "-t incr"),
        }


def pipelines(binary, options):
    def command(writes, hot=False):
        if hot:
            return f"{'INCR' if writes else 'GET'} hot:{random.randrange(4):012}\r\n"
        key = f"key:{random.randrange(REDIS_KEYS):012}"
        return f"SET {key} {'x' * 100}\r\n" if writes else f"GET {key}\r\n"

    def rate(write_share, hot_share=0.0):
        connection, done, started = redis_load.connect(port), 0, time.monotonic()
        while (elapsed := time.monotonic() - started) < options.seconds:
            draws = ((random.random() < write_share, random.random() < hot_share) for _ in range(64))
            connection.write("".join(command(*draw) for draw in draws).encode())
            connection.flush()
            for _ in range(64):
                reply = connection.readline()
                assert not reply.startswith(b"-"), reply
                if reply.startswith(b"$") and reply != b"$-1\r\n":
                    connection.readline()
            done += 64
        return done / elapsed

    def separate(name):
        return redis_load.measure(
            port, f"-c 64 --duration {options.seconds} -r {REDIS_KEYS} -d 100 -t {name}"
        )[0]

    with start_lab(binary, options) as lab, ExitStack() as cleanup, ThreadPoolExecutor() as pool:
        port, rival = lab.start_gateway(cleanup), lab.start_gateway(cleanup)
        redis_load.measure(port, f"-c 64 --sequential -n {REDIS_KEYS} -r {REDIS_KEYS} -d 100 -t set")
        # These come first, since a faster pipeline leaves more background work behind.
        figures = {"GET/s, 64 connections": separate("get"), "SET/s, 64 connections": separate("set")}
        figures |= {"GET/s": rate(0), "SET/s": rate(1), "four GETs to one SET, per s": rate(0.2)}
        pool.submit(
            redis_load.measure, rival, f"-c 1 --duration {options.seconds} -r 4 INCR hot:__rand_int__"
        )
        return figures | {"the mix with hot keys, per s": rate(0.2, 1 / 8)}


def collections(binary, options):
    with start_lab(binary, options) as lab, ExitStack() as cleanup:
        port = lab.start_gateway(cleanup)
        redis_load.fill_sorted_set(port, "board", 10_000)

        def milliseconds(commands, members):
            flags = f"-c 1 -P {commands} -r 10000 --duration {options.seconds} ZADD board"
            return (
                1_000
                * commands
                / redis_load.measure(port, flags + members * " __rand_int__ m:__rand_int__")[0]
            )

        return {"100 ZADDs, ms": milliseconds(100, 1), "a ZADD of 100 members, ms": milliseconds(1, 100)}


def flush(binary, options):
    with start_lab(binary, options) as lab, ExitStack() as cleanup:
        port, started = lab.start_gateway(cleanup), time.monotonic()
        redis_load.measure(port, f"-c 64 --sequential -n {REDIS_KEYS} -r {REDIS_KEYS} -d 1024 -t set")
        written = time.monotonic()
        assert redis_load.call_each([redis_load.connect(port)], ["FLUSHDB"]) == ["+OK"]
        return {"time, against the SETs": (time.monotonic() - written) / (written - started)}


def transactions(binary, options):
    def words(keys):
        return " ".join(f"--increment {key} 1" for key in keys)

    def shell(keys):
        assert prompt.stdin and prompt.stdout
        print(f"transaction {words(keys)}", file=prompt.stdin, flush=True)
        assert prompt.stdout.readline().startswith("committed")

    def http(keys):
        body = json.dumps({"then": [{"op": "increment", "key": key} for key in keys]}).encode()
        headers = {"Authorization": f"Bearer {variables['TOKEN']}"}
        urlopen(Request(f"{variables['N1']}/v1/transaction", body, headers)).read()

    def redis(keys):
        connection.write("".join(["MULTI\r\n", *(f"INCR {key}\r\n" for key in keys), "EXEC\r\n"]).encode())
        connection.flush()
        assert [connection.readline() for _ in range(2 * len(keys) + 2)][-1].startswith(b":")

    def command_line(keys):
        lab.run(f"transaction {words(keys)} --lab lab")

    def milliseconds(interface, count):
        times = []
        for _ in range(1 + 1_000 // max(count, 100)):
            keys = [f"{random.getrandbits(48):x}" for _ in range(count)]
            started = time.monotonic()
            interface(keys)
            times.append(1_000 * (time.monotonic() - started))
            # Waits for the locks to be released.
            time.sleep(2 * times[-1] / 1_000)
        return statistics.median(times)

    with start_lab(binary, options) as lab, ExitStack() as cleanup:
        variables = dict(re.findall(r"(\w+)=(\S+)", lab.run("lab --dir lab http").decode()))
        connection = redis_load.connect(lab.start_gateway(cleanup))
        command = [binary, "shell", "--lab", lab.directory / "lab"]
        prompt = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        cleanup.enter_context(prompt)
        return {
            f"{interface.__name__}, {count} keys, ms": milliseconds(interface, count)
            for interface in [shell, http, redis, command_line]
            for count in [2, 100, 10_000]
        }


def cluster_size(binary, options):
    def cpu_per_put(clusters, nodes):
        # The number of keys per node is the same in all cases, and so is the number of puts in flight.
        flags = f"--mix put --keys {2_000 * nodes} --in-flight {64 * nodes} --seconds {options.seconds}"
        with ExitStack() as cleanup, ThreadPoolExecutor() as pool:
            labs = [cleanup.enter_context(start_lab(binary, options, nodes)) for _ in range(clusters)]
            results = pool.map(lambda lab: lab.bench(flags), labs)
            return statistics.mean(result["nodes_cpu_us_per_operation"] for result in results)

    small, shared, large = cpu_per_put(1, 3), cpu_per_put(4, 3), cpu_per_put(1, 12)
    return {
        "CPU per put on 3 nodes, µs": small,
        "4 clusters of 3 against 1": shared / small,
        "12 nodes against 3": large / small,
    }


EXPERIMENTS = {
    f.__name__.replace("_", "-"): f
    for f in [
        memory,
        gets,
        many_keys,
        ten_times,
        attempts,
        large_values,
        large_data,
        slow_disk,
        restore,
        gateway,
        pipelines,
        collections,
        flush,
        transactions,
        cluster_size,
    ]
}


def summary(values):
    digits = 0 if min(values) >= 100 else 2
    return f"{statistics.median(values):,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})"


def compare(name, binaries, options):
    """Alternates between the binaries, in both orders, because the machine's speed drifts."""
    figures = defaultdict(lambda: [[] for _ in binaries])
    for number in range(options.rounds):
        for column, binary in sorted(enumerate(binaries), reverse=number % 2 == 1):
            for figure, value in EXPERIMENTS[name](binary, options).items():
                figures[figure][column].append(value)
    for figure, columns in figures.items():
        ratios = [[first / other for first, other in zip(columns[0], c, strict=True)] for c in columns[1:]]
        print(f"| {name}: {figure} |", " | ".join(map(summary, columns + ratios)), "|", flush=True)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("experiments", nargs="+", choices=EXPERIMENTS)
    parser.add_argument("--starling", default="target/release/starling", help="the binary to measure")
    parser.add_argument("--beside", action="append", default=[], help="another binary, such as a release")
    parser.add_argument("--seconds", type=int, default=60, help="the length of each benchmark")
    parser.add_argument("--rounds", type=int, default=3, help="runs per binary and experiment")
    parser.add_argument(
        "--keys", type=int, default=1_000_000, help="large-data, many-keys, ten-times: the number of keys"
    )
    options = parser.parse_args()
    binaries = [Path(binary).resolve() for binary in [options.starling, *options.beside]]
    ratios = [f"against {binary.name}" for binary in binaries[1:]]
    print("| median (range) |", " | ".join([binary.name for binary in binaries] + ratios), "|")
    # The system's temporary directory may be in memory, where syncs are free.
    (REPOSITORY / "target").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=REPOSITORY / "target") as scratch:
        options.scratch = Path(scratch)
        for name in options.experiments:
            compare(name, binaries, options)


if __name__ == "__main__":
    main()
