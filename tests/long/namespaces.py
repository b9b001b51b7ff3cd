"""Repeats the experiments of `starling sim --scale` on real nodes, each in its own network namespace.

    python3 tests/long/namespaces.py target/release/starling

Needs Linux with user namespaces, iproute2 and util-linux, but not root. Everything runs inside private
network and PID namespaces, so no packet leaves them and no process outlives the script.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from http.client import HTTPConnection
from pathlib import Path

ZONES = 3
OUTAGE_SECONDS = 30
IDLE_SECONDS = 60
WAIT_SECONDS_MAX = 180
ROUTER = "10.0.0.1"


def run(command: str) -> None:
    subprocess.run(command, shell=True, check=True, stdout=subprocess.DEVNULL)


def address(index: int) -> str:
    """Even and odd nodes are in separate subnets, which are the two sides of the partition."""
    return f"10.0.{1 + index % 2}.{1 + index}"


class Node:
    """A node behind a routed veth pair. A bridge would overflow the kernel's default ARP table."""

    def __init__(self, index: int) -> None:
        self.name = name = f"n{index + 1}"
        self.address = address(index)
        self.process: subprocess.Popen[bytes] | None = None
        self.log = Path(f"{name}.log")
        self.log_offset = 0
        self.health: dict[str, str] = {}
        self.down_verdicts = 0
        run(f"""set -e
            ./starling cert node --authority authority --cluster scale --name {name} --out . 2>&1
            ip netns add {name}
            ip link add name {name} up type veth peer name eth0 netns {name}
            ip -n {name} link set lo up
            ip -n {name} link set eth0 up
            ip -n {name} address add {self.address} peer {ROUTER} dev eth0
            ip -n {name} route add default via {ROUTER}
            ip address add {ROUTER} peer {self.address} dev {name}""")
        Path(f"{name}.toml").write_text(f"""
            name = "{name}"
            cluster = "scale"
            data = "{name}"
            zone = "z{index % ZONES}"
            listen = "{self.address}:7400"
            seeds = {json.dumps([f"{address(seed)}:7400" for seed in range(3)])}
            {"found = 3" if index < 3 else ""}
            http.listen = "{self.address}:7480"
            log.format = "json"
            disk.segment_bytes = 1048576
        """)

    def start(self) -> None:
        name = self.name
        command = f"nsenter --net=/run/netns/{name} ./starling node --config {name}.toml"
        credentials = f"--ca ca.pem --cert {name}.pem --key {name}.key"
        self.read_log()
        self.health.clear()
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(f"{command} {credentials}".split(), stdout=log, stderr=log)

    def crash(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def read_log(self) -> dict[str, str]:
        """Returns the health that the node last logged for each member."""
        self.log.touch()
        with self.log.open("rb") as log:
            log.seek(self.log_offset)
            lines = log.read().rpartition(b"\n")[0]
        self.log_offset += len(lines)
        for member, health in re.findall(r'"member":"(\w+)","health":"(\w+)"', lines.decode()):
            self.health[member] = health
            self.down_verdicts += health == "Down"
        return self.health

    def is_settled(self) -> bool:
        """Whether the node serves its slots in a stable ring, and can reach all members."""
        if self.process and self.process.poll() is not None:
            sys.exit(f"{self.name} exited:\n{self.log.read_text()[-2000:]}")
        if any(health != "Alive" for health in self.read_log().values()):
            return False
        connection = HTTPConnection(self.address, 7480, timeout=5)
        try:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        except OSError:
            return False
        finally:
            connection.close()
        metrics = dict(re.findall(r"^starling_(\w+) (\S+)$", text, re.MULTILINE))
        expected = {"ready": "1", "members_unreachable": "0", "ring_changing": "0"}
        return expected.items() <= metrics.items() and metrics["slots_owned"] != "0"


def wait_for(nodes: list[Node], condition: Callable[[Node], bool]) -> float:
    """Returns the seconds until all nodes meet the condition in one pass."""
    began = time.monotonic()
    while lagging := next((node for node in nodes if not condition(node)), None):
        while not condition(lagging):
            if time.monotonic() - began > WAIT_SECONDS_MAX:
                sys.exit(f"timed out waiting for {lagging.name}:\n{lagging.log.read_text()[-2000:]}")
            time.sleep(0.1)
    return time.monotonic() - began


def start(starting: list[Node], cluster: list[Node]) -> float:
    """Returns the seconds until the cluster has settled."""
    began = time.monotonic()
    for node in starting:
        node.start()
    wait_for(starting + cluster, Node.is_settled)
    return time.monotonic() - began


def crash(victim: Node, nodes: list[Node]) -> float:
    victim.crash()
    others = [node for node in nodes if node is not victim]
    seconds = wait_for(others, lambda node: node.read_log().get(victim.name) == "Down")
    start([victim], nodes)
    return seconds


def partition(action: str) -> None:
    for source, target in [(1, 2), (2, 1)]:
        run(f"ip rule {action} from 10.0.{source}.0/24 to 10.0.{target}.0/24 blackhole")


def bytes_sent() -> int:
    """The bytes that the router has received from all nodes, including Ethernet headers."""
    return sum(map(int, re.findall(r"\bn\d+: *(\d+)", Path("/proc/net/dev").read_text())))


def report(title: str, measure: Callable[[], float]) -> None:
    print(f"{title:40}", end="", flush=True)
    print(f"{measure():6.1f}", flush=True)


def measure(size: int) -> None:
    run("mount -t tmpfs none /run && ip link set lo up")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    run("./starling cert authority --dir authority --name scale 2>&1")
    nodes = [Node(index) for index in range(size)]
    first = size * 9 // 10

    def idle() -> float:
        time.sleep(OUTAGE_SECONDS)
        before = bytes_sent()
        time.sleep(IDLE_SECONDS)
        return (bytes_sent() - before) / IDLE_SECONDS / size / 1000

    def restart_zone() -> float:
        for node in nodes[::ZONES]:
            node.crash()
        time.sleep(OUTAGE_SECONDS)
        return start(nodes[::ZONES], nodes)

    def heal() -> float:
        partition("add")
        time.sleep(OUTAGE_SECONDS)
        partition("delete")
        return wait_for(nodes, Node.is_settled)

    start(nodes[:3], [])
    report(f"growth to {first} nodes, s", lambda: start(nodes[3:first], nodes[:3]))
    report("a tenth joins: settled after, s", lambda: start(nodes[first:], nodes))
    report("idle: KB/s per node", idle)
    wait_for(nodes, Node.is_settled)
    report("false down verdicts so far", lambda: sum(node.down_verdicts for node in nodes))
    report(
        "crash: known everywhere after, s", lambda: max(crash(nodes[i], nodes) for i in (0, size // 2, -1))
    )
    report("a zone restarts: settled after, s", restart_zone)
    report("partition: views converge after, s", heal)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=Path, help="a release build of starling")
    parser.add_argument("--nodes", type=int, default=50, help="4 to 250 (default: 50)")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not 4 <= args.nodes <= 250:
        parser.error("--nodes must be between 4 and 250")
    if args.inside:
        measure(args.nodes)
        return
    if not (args.binary.is_file() and os.access(args.binary, os.X_OK)):
        parser.error(f"{args.binary} is not an executable; build it with `cargo build --release`")
    with tempfile.TemporaryDirectory(prefix="starling-namespaces-") as directory:
        Path(directory, "starling").symlink_to(args.binary.resolve())
        unshare = ["unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]
        script = [sys.executable, os.path.abspath(__file__), "--inside", *sys.argv[1:]]
        sys.exit(subprocess.run(unshare + script, cwd=directory, check=False).returncode)


if __name__ == "__main__":
    main()
