"""An ordinary test. The buggy version passes it too, unless the lab runs with --chaos."""

import uuid

import pytest
from wallet import balance, deposit, deposit_once


@pytest.mark.parametrize("deposit", [deposit, deposit_once], ids=["buggy", "fixed"])
def test_deposits_add_up(deposit):
    account = f"account:{uuid.uuid4()}"
    for _ in range(20):
        deposit(account, 10)
    assert balance(account) == 200
