"""Failover and safe retries for Starling's HTTP API; see docs/start/tutorial.md."""

import json
import os
import time
import uuid
from collections import deque
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import ProxyHandler, Request, build_opener

# The URLs of the nodes, separated by spaces, and a token with the writer role.
NODES = deque(os.environ["NODES"].split())
TOKEN = os.environ["TOKEN"]

OPENER = build_opener(ProxyHandler({}))


def call(method: str, path: str, body: str = "", context: str = "", **query: str) -> Any:
    """Sends a request to one node after another until it is decided. Returns its JSON, or None for 404."""
    headers = {"Authorization": f"Bearer {TOKEN}"}
    if query.get("w") != "one":
        # A version 7 UUID. Every attempt has the same one, so the write takes effect only once.
        headers["Idempotency-Key"] = f"{time.time_ns() // 1_000_000:012x}7{uuid.uuid4().hex[13:]}"
    if context:
        headers["Starling-Context"] = context
    # The cluster remembers the UUID for a minute.
    give_up_at = time.monotonic() + 50
    while True:
        url = NODES[0] + path + (f"?{urlencode(query)}" if query else "")
        try:
            with OPENER.open(Request(url, body.encode(), headers, method=method), timeout=6) as response:
                reply = json.load(response)
            # In a batch, each operation has its own status.
            problem = [result for result in reply.get("results", []) if result["status"] >= 500]
            if not problem:
                return reply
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
