"""Places many orders. Run it on an empty cluster, under `starling lab --chaos`."""

from shop import log_in, order, orders, user_of

session = log_in("ada")
for _ in range(100):
    order(user_of(session), "tea")
assert orders("ada", limit="200") == [f"#{number} tea" for number in range(100, 0, -1)]
print("every order was stored exactly once")
