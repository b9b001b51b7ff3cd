"""The workload of the endurance run: a session store and a rate limiter, with a model that checks every reply."""

import hashlib
import heapq
import random
import socket
import time
from collections import Counter
from collections.abc import Iterator

LIMITER = (
    "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 60) end return n"
)
LIMITER_WINDOW_MS = 10_000
LIMITED_USERS = 3
# Sessions expire at this share of the rate of actions. It is less than the share of `replace_expired`.
EXPIRY_SHARE = 0.25
# A session that expires within this time may be gone when a command arrives.
MARGIN_MS = 5_000
REPLY_SECONDS_MAX = 30


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def key_of(worker: int, number: int) -> str:
    """A key of 40 bytes, in random order, which names its session."""
    name = f"{worker:02x}{number:08x}"
    return f"session:{hashlib.shake_128(name.encode()).hexdigest(11)}{name}"


def session_of(key: str) -> tuple[int, int]:
    return int(key[-10:-8], 16), int(key[-8:], 16)


def value_of(key: str) -> str:
    return hashlib.shake_128(key.encode()).hexdigest(50)


class Worker:
    """One connection. No other worker uses its keys, so it knows the right reply to each command."""

    def __init__(self, name: int, sessions: int, rate: float, first_expiry: int) -> None:
        self.name, self.rate, self.random = name, rate, random.Random(name)
        self.lifetime_ms = round(1_000 * sessions / (rate * EXPIRY_SHARE))
        # The expiry time of every session that has ever existed, by its number; 0 once it is deleted or replaced.
        self.expiry = [first_expiry + self.lifetime_ms * number // sessions for number in range(sessions)]
        self.by_expiry = [(expiry, number) for number, expiry in enumerate(self.expiry)]
        self.ended: list[int] = []
        self.requests: Counter[str] = Counter()
        self.latencies: list[float] = []
        self.failures: list[str] = []
        self.commands = 0

    def rows(self) -> Iterator[str]:
        for number, expiry in enumerate(self.expiry):
            key = key_of(self.name, number)
            yield f"{key}\t{value_of(key)}\t{expiry}\n"

    def run(self, port: int, until: float) -> None:
        """Latency counts from the time at which an action was due."""
        self.connection = socket.create_connection(("127.0.0.1", port), REPLY_SECONDS_MAX).makefile("rwb")
        shares = {
            self.read: 35,
            self.replace_expired: 30,
            self.renew: 15,
            self.limit_rate: 10,
            self.log_out_and_in: 5,
            self.read_ended: 5,
        }
        actions = [action for action, share in shares.items() for _ in range(share)]
        due = time.monotonic() + self.random.random() / self.rate
        while time.monotonic() < until:
            time.sleep(max(0, due - time.monotonic()))
            self.random.choice(actions)()
            self.latencies.append(time.monotonic() - due)
            due += 1 / self.rate

    def expect(self, command: str, expected: str) -> None:
        self.connection.write(f"{command}\r\n".encode())
        self.connection.flush()
        reply = self.connection.readline()
        if reply.startswith(b"$") and reply != b"$-1\r\n":
            reply = self.connection.readline()
        self.commands += 1
        if reply.decode().strip() != expected:
            self.failures.append(f"{command}: expected {expected}, got {reply}")

    def pick_live(self) -> tuple[int, str]:
        while self.expiry[number := self.random.randrange(len(self.expiry))] < now_ms() + MARGIN_MS:
            pass
        return number, key_of(self.name, number)

    def extend(self, number: int) -> int:
        self.expiry[number] = now_ms() + self.lifetime_ms
        heapq.heappush(self.by_expiry, (self.expiry[number], number))
        return self.expiry[number]

    def replace(self, old: int) -> None:
        self.expiry[old] = 0
        self.ended.append(old)
        number = len(self.expiry)
        self.expiry.append(0)
        key = key_of(self.name, number)
        self.expect(f"SET {key} {value_of(key)} PXAT {self.extend(number)}", "+OK")

    def read(self) -> None:
        _, key = self.pick_live()
        self.expect(f"GET {key}", value_of(key))

    def renew(self) -> None:
        number, key = self.pick_live()
        self.expect(f"GETEX {key} PXAT {self.extend(number)}", value_of(key))

    def log_out_and_in(self) -> None:
        number, key = self.pick_live()
        self.expect(f"DEL {key}", ":1")
        self.replace(number)

    def replace_expired(self) -> None:
        while self.by_expiry[0][0] < now_ms() - MARGIN_MS:
            expiry, number = heapq.heappop(self.by_expiry)
            if self.expiry[number] == expiry:
                self.replace(number)
                return
        self.read()

    def read_ended(self) -> None:
        if self.ended:
            self.expect(f"GET {key_of(self.name, self.random.choice(self.ended))}", "$-1")

    def limit_rate(self) -> None:
        key = f"rate:{self.name}:{self.random.randrange(LIMITED_USERS)}:{now_ms() // LIMITER_WINDOW_MS}"
        self.requests[key] += 1
        self.expect(f'EVAL "{LIMITER}" 1 {key}', f":{self.requests[key]}")
