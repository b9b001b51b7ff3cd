"""Uses redis-py, Django and limits through the gateways whose URLs are the arguments.

Repeats its checks until standard input is closed, and exits with an error if any request fails.
"""

import select
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import django
import limits
import redis
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from redis.backoff import NoBackoff
from redis.retry import Retry

URLS = sys.argv[1:]
ROUNDS_MAX = 10_000
TIMEOUT = 100

# Retries would hide a failed request.
clients = [
    redis.Redis.from_url(url, protocol=protocol, socket_timeout=TIMEOUT, retry=Retry(NoBackoff(), 0))
    for url, protocol in zip(URLS, [2, 3], strict=True)
]
storages = [limits.storage.RedisStorage(url, socket_timeout=TIMEOUT) for url in URLS]
strategies = [
    limits.strategies.FixedWindowRateLimiter,
    limits.strategies.MovingWindowRateLimiter,
    limits.strategies.SlidingWindowCounterRateLimiter,
]


def concurrently(count, function):
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(function, range(count)))


def check_commands(name):
    first, second = clients
    pipeline = first.pipeline()
    pipeline.hset(name, mapping={"a": 1})
    pipeline.hincrby(name, "a", 2)
    pipeline.set(f"{name}:other", 1)
    assert pipeline.execute() == [1, 3, True]
    assert second.hgetall(name) == {b"a": b"3"}
    assert list(second.scan_iter(name)) == [name.encode()]
    assert first.delete(name, f"{name}:other") == 2


def check_watch(name):
    def increment(pipeline):
        value = int(pipeline.get(name) or 0)
        pipeline.multi()
        pipeline.set(name, value + 1)

    concurrently(4, lambda index: clients[index % 2].transaction(increment, name))
    assert clients[0].get(name) == b"4"


def check_lock(name):
    held = threading.Lock()

    def hold(index):
        with clients[index % 2].lock(name, timeout=600, sleep=0.02, blocking_timeout=TIMEOUT) as lock:
            assert held.acquire(blocking=False), "the lock has two holders"
            assert lock.extend(10) and lock.owned()
            held.release()

    concurrently(4, hold)


def check_rate_limit(name):
    limit, start = limits.parse("10/hour"), threading.Barrier(180)

    def hit(index):
        start.wait()
        window = index // 60
        return strategies[window](storages[index % 2]).hit(limit, name, str(window))

    admitted = concurrently(180, hit)
    assert [sum(admitted[start : start + 60]) for start in (0, 60, 120)] == [10, 10, 10]


def check_django(name):
    session = SessionStore()
    session["user"] = name
    session.save()
    session.cycle_key()
    session.save()
    key = session.session_key

    cache.set_many({"a": 1, "b": [name]}, 600)
    assert not cache.add("a", 5)
    assert cache.incr("a", 2) == 3
    assert cache.touch("a", None)
    assert cache.get_many(["a", "b", "c"]) == {"a": 3, "b": [name]}
    cache.clear()
    assert not cache.has_key("a")

    # Sessions are in another database, so clearing the cache keeps them.
    assert SessionStore(key)["user"] == name
    session.flush()
    assert not SessionStore().exists(key)


def main():
    backend = {
        "BACKEND": "django.core.cache.backends.redis.RedisCache",
        "OPTIONS": {"socket_timeout": TIMEOUT},
    }
    caches = {
        "default": {**backend, "LOCATION": f"{URLS[0]}/1"},
        "sessions": {**backend, "LOCATION": f"{URLS[1]}/2"},
    }
    settings.configure(SECRET_KEY="test", CACHES=caches, SESSION_CACHE_ALIAS="sessions")
    django.setup()
    checks = [check_commands, check_watch, check_lock, check_rate_limit, check_django]
    for number in range(ROUNDS_MAX):
        # The checks run side by side, so that a fault can hit any of them.
        with ThreadPoolExecutor(len(checks)) as pool:
            for result in [pool.submit(check, f"{check.__name__}:{number}") for check in checks]:
                result.result()
        print(number, flush=True)
        if select.select([sys.stdin], [], [], 0)[0]:
            return


main()
