"""A test that injects its own fault. The buggy version always fails it."""

import subprocess
import uuid

import pytest
from wallet import balance, deposit, deposit_once


@pytest.mark.parametrize("deposit", [deposit, deposit_once], ids=["buggy", "fixed"])
def test_lost_reply(deposit):
    account = f"account:{uuid.uuid4()}"
    subprocess.run(["starling", "lab", "lose-reply", "next"], check=True)
    deposit(account, 10)
    assert balance(account) == 10
