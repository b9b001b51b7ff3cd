"""Failover and safe retries for Starling's HTTP API; see docs/start/tutorial.md."""

import os
import time
import uuid
from collections import deque
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError

from one_node import send

# The URLs of the nodes, separated by spaces.
NODES = deque(os.environ["NODES"].split())


def call(method: str, path: str, body: str = "", context: str = "", **query: str) -> Any:
    """Sends a request to one node after another until it is decided. Returns its JSON, or None for 404."""
    headers = {"Starling-Context": context} if context else {}
    if query.get("w") != "one":
        # A version 7 UUID. Every attempt has the same one, so the write takes effect only once.
        headers["Idempotency-Key"] = f"{time.time_ns() // 1_000_000:012x}7{uuid.uuid4().hex[13:]}"
    # The cluster remembers the UUID for a minute.
    give_up_at = time.monotonic() + 50
    while True:
        try:
            return send(NODES[0], method, path, body, headers, **query)
        except HTTPError as error:
            problem = error.read().decode()
            if error.code == 404:
                return None
            if error.code < 500:
                raise ValueError(problem) from None
        except (OSError, HTTPException) as error:
            problem = error
        if time.monotonic() > give_up_at:
            raise TimeoutError(f"the request may or may not have taken effect: {problem}")
        NODES.rotate()
        time.sleep(0.1)
