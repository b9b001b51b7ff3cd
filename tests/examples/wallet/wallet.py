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


TRANSFER = db.register_script("""
    if redis.call('HEXISTS', KEYS[1], 'transfer:' .. ARGV[1]) == 1 then return 1 end
    if tonumber(redis.call('HGET', KEYS[1], 'balance') or 0) < tonumber(ARGV[2]) then return 0 end
    redis.call('HINCRBY', KEYS[1], 'balance', -ARGV[2])
    redis.call('HINCRBY', KEYS[2], 'balance', ARGV[2])
    return redis.call('HSET', KEYS[1], 'transfer:' .. ARGV[1], ARGV[2])
""")


def transfer(source: str, target: str, amount: int) -> bool:
    transfer_id = uuid.uuid4().hex
    return with_retries(lambda: TRANSFER(keys=[source, target], args=[transfer_id, amount])) == 1


def sign_up(email: str) -> str | None:
    """Returns the new account, or None if the address is taken."""
    account = f"account:{uuid.uuid4()}"
    with_retries(lambda: db.msetnx({f"email:{email}": account, f"{account}:email": email}))
    # After a lost reply, the retry finds the address taken, but by this account.
    return account if with_retries(lambda: db.exists(f"{account}:email")) else None
