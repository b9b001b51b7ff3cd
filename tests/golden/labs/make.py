#!/usr/bin/env python3
"""Makes the sample of a data format with the release that writes it; see README.md. Needs Linux and redis-cli.

Usage: make.py BINARY FORMAT. Since format 15, the example `leave_locks` must be built too.
"""

import json
import os
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.request
from pathlib import Path

BINARY, FORMAT = os.path.abspath(sys.argv[1]), int(sys.argv[2])
ARCHIVE = Path(__file__).resolve().with_name(f"lab-format-{FORMAT}.tar.gz")
CLUSTER = "starling"
# Below the range from which the operating system gives ports to other tests.
ADDRESSES = {f"n{n}": f"127.0.0.1:{17000 + 10 * FORMAT + n}" for n in range(1, 5)}
REDIS_PORT, HTTP_PORT = 17005 + 10 * FORMAT, 17006 + 10 * FORMAT
CONNECT = ["--connect", ADDRESSES["n1"]]
# In 2100. A TTL on the command line is limited to about a year.
EXPIRY = {"expires_at_ms": 4_102_444_800_000}

# 0.2.0 raises a directory's format only when it first needs to. These settings make two nodes use a block file.
SETTINGS_OF_FORMAT_8 = {"n1": "blocks_from_records = 100", "n4": "blocks_from_records = 1"}

REDIS_WRITES = r"""set r:string ada
incrby r:count 7
hset r:hash a 1 b 2
expireat r:hash 4102444800
set r:escaped "\xff\xc0starling-redis\x01h"
expireat job 4102444800
select 3
set r:string three
select 0
"""
REDIS_READS = "get r:string\nget r:count\nhmget r:hash a b\nexpiretime r:hash\nget r:escaped\nselect 3\nget r:string\n"
if FORMAT >= 11:
    REDIS_WRITES += "rpush r:list 2 1 2\nsadd r:set x y\nzadd r:zset 1.5 a -2 b\n"
    REDIS_READS += "select 0\nlrange r:list 0 -1\nsmismember r:set x y q\nzrange r:zset 0 -1 withscores\n"

processes = {}


def run(*arguments, input=""):
    ran = subprocess.run([BINARY, *arguments, *CONNECT], input=input, text=True, capture_output=True, timeout=300)
    assert ran.returncode == 0, (arguments, ran.stdout[-2000:], ran.stderr)
    return ran.stdout


def shell(lines, *flags):
    answers = [json.loads(line) for line in run("shell", "--json", *flags, input="\n".join(lines) + "\n").splitlines()]
    assert len(answers) == len(lines) and not any(answer["error"] for answer in answers), answers
    return answers


def load(records):
    Path("records.jsonl").write_text("".join(json.dumps(record) + "\n" for record in records))
    run("import", "records.jsonl", "--w", "all")


def spawn(name, *arguments):
    with open(f"{name}.log", "a") as log:
        processes[name] = subprocess.Popen([BINARY, *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def stop(name, how):
    process = processes.pop(name)
    process.send_signal(how)
    process.wait(120)


def wait_for(what, holds):
    deadline = time.monotonic() + 180
    while not holds():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.2)


def json_lines(*arguments):
    out = subprocess.run([BINARY, *arguments, "--json", *CONNECT], text=True, capture_output=True).stdout
    return [json.loads(line) for line in out.splitlines()]


def statuses():
    return [line for line in json_lines("status") if line.get("serving")]


def start(name):
    Path(f"{name}.toml").write_text("[disk]\n" + SETTINGS_OF_FORMAT_8.get(name, "") * (FORMAT == 8))
    seeds = [word for other in ADDRESSES if other != name for word in ("--seed", ADDRESSES[other])]
    flags = ["--config", f"{name}.toml", "--data", f"lab/{name}/data", "--listen", ADDRESSES[name], "--found", "4"]
    spawn(name, "node", "--name", name, *flags, *seeds)


def redis(commands):
    cli = ["redis-cli", "--no-raw", "-p", str(REDIS_PORT)]
    return subprocess.run(cli, input=commands, text=True, capture_output=True).stdout


def write_to_all_nodes():
    shell([f"put key/{n} value-{n} w=all" for n in range(300)])
    shell([f"put large/{n} {str(n) * 40_000} w=all" for n in range(4)])
    shell(["put fruit apple w=all", "put fruit pear w=all", "put gone x w=all", "delete gone w=all"])
    shell(["put /wA= AP8= w=all"], "--base64")
    if FORMAT >= 8:
        load([{"key": f"ttl/{n}", "value": "soon", **EXPIRY} for n in range(5)])
        shell(["put expired x ttl=1s w=all"])
        shell(["increment visits 5 w=all", "increment visits 7 w=all via=n2"])
        run("put", "leader", "n1", "--if-absent")
        run("put", "leader", "n2", "--if-value", "n1")
        run("members", "set", "n2", "weight=2", "--yes")
        # The holder is killed, so it never releases the lease.
        spawn("lease", "lease", "job", "--ttl", "1h", *CONNECT, "--", "sh", "-c", ": >held; sleep 5")
        wait_for("the lease is held", Path("held").exists)
        stop("lease", signal.SIGKILL)
    if FORMAT == 8:
        load([{"key": "job", "value": shell(["get job"])[0]["values"][0], **EXPIRY}])
    if FORMAT >= 10:
        spawn("gateway", "gateway", *["--no-auth"] * (FORMAT >= 14), "--redis", f"127.0.0.1:{REDIS_PORT}", "--http", f"127.0.0.1:{HTTP_PORT}", *CONNECT)
        wait_for("the gateway serves", lambda: "PONG" in redis("ping\n"))
        replies = redis(REDIS_WRITES)
        assert "error" not in replies, replies
        Path("expected-redis.txt").write_text(redis(REDIS_READS))
    if FORMAT >= 11:
        load([{"key": "cart", "fields": [{"name": "salt", "value": "", **EXPIRY}]}])
        shell(["map put cart eggs 12", "map put cart milk 2", "map remove cart milk"])
    if FORMAT >= 13:
        # A counter that becomes a register.
        shell(["increment hits 5 w=all", "increment hits 2 atomic"])
    if FORMAT >= 15:
        # An expiring register that has the value of a lease, but is data.
        run("put", "job-copy", "x", "--if-absent")
        load([{"key": "job-copy", "value": shell(["get job"])[0]["values"][0], **EXPIRY}])
        # The values that these keys have once their unfinished transactions are settled.
        shell([f"put {key}/{name} {value} w=all" for key, value in [("committed", "new"), ("aborted", "old")] for name in "ab"])


def write_while_n4_is_down():
    """Leaves hints for n4, tombstones of values that n4 still has, and pins that cannot be released."""
    if FORMAT >= 13:
        for n in range(4):
            now = f"{int(time.time() * 1000):012x}"
            key = {"Idempotency-Key": f"{now[:8]}-{now[8:]}-7000-8000-{n:012x}"}
            url = f"http://127.0.0.1:{HTTP_PORT}/v1/value?key=order/{n}"
            for _ in range(2):
                direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
                direct.open(urllib.request.Request(url, b"paid", key, method="PUT"), timeout=60)
    shell([f"delete key/{n}" for n in range(20)] + [f"put key/{n} sibling" for n in range(20, 40)])
    shell([f"put hinted/{n} value-{n} sloppy" for n in range(40)])
    wait_for("nodes hold hints", lambda: sum(status["counts"]["hints"] for status in statuses()) >= 10)


def read_all_keys():
    keys = [f"key/{n}" for n in range(300)] + [f"large/{n}" for n in range(4)] + [f"hinted/{n}" for n in range(40)]
    keys += ["fruit", "gone", "expired", {"base64": "/wA="}]
    if FORMAT >= 8:
        keys += [key for page in json_lines("list") for key in page["keys"] if key not in keys]
    readings = shell([f"get {key}" for key in keys if isinstance(key, str)])
    readings += shell([f"get {key['base64']}" for key in keys if not isinstance(key, str)], "--base64")
    with open("expected.jsonl", "w") as file:
        for reading in readings:
            kept = ["key", "values", "expires_at_ms", "version", "fields"] + ["context"] * (reading["key"] == "fruit")
            if str(reading["key"]).startswith("committed/"):
                kept.remove("version")
            print(json.dumps({name: reading[name] for name in kept if name in reading}), file=file)


def without_owner(entry):
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
    return entry


def main():
    os.environ["STARLING_CONFIG_DIR"] = os.path.abspath("config")
    start("n1")
    wait_for("n1 has created the CA", lambda: json_lines("members"))
    for name in ["n2", "n3", "n4"]:
        start(name)
    wait_for("all nodes serve", lambda: len(statuses()) == 4)
    time.sleep(5)
    write_to_all_nodes()
    stop("n4", signal.SIGTERM)
    time.sleep(10)
    write_while_n4_is_down()
    read_all_keys()
    if FORMAT >= 8:
        run("backup", "backup")
    if FORMAT >= 15:
        subprocess.run([Path(BINARY).with_name("examples") / "leave_locks", ADDRESSES["n1"]], check=True)
    stop("n3", signal.SIGKILL)
    for name in list(processes):
        stop(name, signal.SIGTERM)

    nodes = [{"name": name, "address": address} for name, address in ADDRESSES.items()]
    Path("lab/lab.json").write_text(json.dumps({"cluster": CLUSTER, "replicas": 3, "config_dir": "config", "nodes": nodes}))
    with tarfile.open(ARCHIVE, "w:gz") as archive:
        for name in filter(os.path.exists, ["lab", "backup", "expected.jsonl", "expected-redis.txt"]):
            archive.add(name, filter=without_owner)
    print(ARCHIVE, "has formats", [Path(f"lab/{name}/data/format").read_text().split()[1] for name in ADDRESSES])


with tempfile.TemporaryDirectory() as folder:
    os.chdir(folder)
    try:
        main()
    finally:
        for name in list(processes):
            stop(name, signal.SIGKILL)
