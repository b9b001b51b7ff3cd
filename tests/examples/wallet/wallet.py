"""The application in docs/applications/testing.md. `deposit` has a retry bug, which `deposit_once` fixes."""

import os
import time
import uuid
from collections.abc import Callable
from typing import TypeVar

import redis

T = TypeVar("T")

db = redis.Redis.from_url(os.environ["REDIS_URL"])


def with_retries(request: Callable[[], T]) -> T:
    for _ in range(50):
        try:
            return request()
        except redis.RedisError:
            time.sleep(0.1)
    return request()


def balance(account: str) -> int:
    return int(with_retries(lambda: db.hget(account, "balance")) or 0)


def deposit(account: str, amount: int) -> None:
    with_retries(lambda: db.hincrby(account, "balance", amount))


DEPOSIT_ONCE = db.register_script("""
    if redis.call('HSETNX', KEYS[1], 'deposit:' .. ARGV[1], ARGV[2]) == 1 then
        redis.call('HINCRBY', KEYS[1], 'balance', ARGV[2])
    end
""")


def deposit_once(account: str, amount: int) -> None:
    deposit_id = uuid.uuid4().hex  # Chosen before the first attempt, so that every retry has the same ID.
    with_retries(lambda: DEPOSIT_ONCE(keys=[account], args=[deposit_id, amount]))
