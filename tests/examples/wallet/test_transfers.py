"""Transfers and sign-ups, which change several keys at once. Both pass under --chaos."""

import uuid
from concurrent.futures import ThreadPoolExecutor

from wallet import balance, deposit_once, sign_up, transfer


def test_transfers_keep_the_total_and_never_overdraw():
    alice, bob = (f"account:{uuid.uuid4()}" for _ in range(2))
    deposit_once(alice, 100)
    with ThreadPoolExecutor(4) as pool:
        done = list(pool.map(lambda _: transfer(alice, bob, 7), range(20)))
    assert (sum(done), balance(alice), balance(bob)) == (14, 2, 98)


def test_only_one_of_several_sign_ups_gets_the_address():
    email = f"{uuid.uuid4()}@example.org"
    with ThreadPoolExecutor(4) as pool:
        accounts = list(pool.map(sign_up, [email] * 8))
    assert len([account for account in accounts if account]) == 1
