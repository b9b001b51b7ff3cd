"""The shop of docs/start/tutorial.md. Run `python3 shop.py COMMAND ARGUMENT...`."""

import secrets
import sys
from collections.abc import Callable
from functools import partial

from db import call


def log_in(user: str) -> str:
    session = secrets.token_hex(16)
    call("PUT", "/v1/value", user, key=f"session/{session}", ttl="30m")
    return session


def user_of(session: str) -> str:
    call("PUT", "/v1/ttl", key=f"session/{session}", ttl="30m")
    values = call("GET", "/v1/entry", key=f"session/{session}")["values"]
    return values[0] if values else "nobody"


def edit_cart(method: str, user: str, item: str, amount: str = "") -> None:
    seen = call("GET", "/v1/map", key=f"cart/{user}", r="one")
    call(method, "/v1/map", amount, seen["context"], key=f"cart/{user}", field=item, w="one")


def cart(user: str, r: str = "one") -> dict[str, str]:
    fields = call("GET", "/v1/map", key=f"cart/{user}", r=r)["fields"]
    return {field["name"]: field["value"] for field in fields}


def order(user: str, items: str) -> int:
    number = None
    # After a lost reply, the number is null if another order has drawn the next one. It then stays unused.
    while number is None:
        number = call("POST", "/v1/counter", key=f"order-count/{user}", atomic="true")["value"]
    call("PUT", "/v1/value", f"#{number} {items}", key=f"order/{user}/{number:09}")
    return number


def orders(user: str, limit: str = "10") -> list[str]:
    page = call("GET", "/v1/keys", prefix=f"order/{user}/", reverse="true", limit=limit, values="true")
    return [value for entry in page["entries"] for value in entry["values"]]


COMMANDS: dict[str, Callable[..., object]] = {
    "log-in": log_in,
    "user-of": user_of,
    "add": partial(edit_cart, "PUT"),
    "remove": partial(edit_cart, "DELETE"),
    "cart": cart,
    "order": order,
    "orders": orders,
}

if __name__ == "__main__":
    if len(sys.argv) < 3 or sys.argv[1] not in COMMANDS:
        sys.exit(f"usage: shop.py {'|'.join(COMMANDS)} ARGUMENT...")
    result = COMMANDS[sys.argv[1]](*sys.argv[2:])
    if result is not None:
        print(result)
