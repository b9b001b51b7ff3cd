"""The smallest client of Starling's HTTP API; see docs/start/tutorial.md."""

import json
import os
from urllib.parse import urlencode
from urllib.request import ProxyHandler, Request, build_opener


def send(node, method, path, body="", headers=None, **query):
    headers = {"Authorization": f"Bearer {os.environ['TOKEN']}", **(headers or {})}
    request = Request(f"{node}{path}?{urlencode(query)}", body.encode(), headers, method=method)
    with build_opener(ProxyHandler({})).open(request, timeout=6) as response:
        return json.load(response)
