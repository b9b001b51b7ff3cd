"""Generates a client from a node's OpenAPI document and uses it. Arguments: URL, token, and a scratch directory."""

import subprocess
import sys
from importlib import import_module
from io import BytesIO
from pathlib import Path

URL, TOKEN, DIRECTORY = sys.argv[1:]

# The hooks would only format the generated code.
config = Path(DIRECTORY, "generator.json")
config.write_text('{"post_hooks": []}')
options = ["--url", f"{URL}/v1/openapi.json", "--config", config, "--meta", "none", "--fail-on-warning"]
subprocess.run(
    [sys.executable, "-m", "openapi_python_client", "generate", *options, "--output-path", "generated"],
    cwd=DIRECTORY,
    check=True,
)
sys.path.insert(0, DIRECTORY)
client = import_module("generated").AuthenticatedClient(URL, TOKEN, raise_on_unexpected_status=True)


def call(operation, **arguments):
    return import_module(f"generated.api.default.{operation}").sync(client=client, **arguments)


def put(key, value, **options):
    body = import_module("generated.types").File(BytesIO(value))
    return call("put_value", key=key, body=body, **options)


# In a path, the HTTP library or a proxy would rewrite most of these.
assert put("admin", b"root").outcome == "committed"
for key in ["users/../admin", "..", "a//b/./", "a+b c&d=e?f#g%2F", "grüße"]:
    for value in [b"text", b"\xff\x00", b'{"values": []}', b""]:
        assert put(key, value).acks == ["n1"]
        assert call("get_value", key=key).payload.read() == value
    assert sorted(call("list_").keys) == sorted(["admin", key])
    assert call("delete_value", key=key).outcome == "committed"
    assert call("get_value", key=key).error.code == "not_found"
assert call("get", key="admin").payload.read() == b"root"

absent = call("get_entry", key="cart")
assert absent.values == []
put("cart", b"apple")
put("cart", b"\xff", starling_context=absent.context)
assert call("get_value", key="cart").error.code == "concurrent_values"
entry = call("get_entry", key="cart")
assert (entry.values[0], entry.values[1].base64) == ("apple", "/w==")
put("cart", b"merged", starling_context=entry.context, ttl="1h")
entry = call("get_entry", key="cart")
assert entry.values == ["merged"] and entry.expires_at_ms > 0
assert put("cart", b"swapped", if_match=entry.version).outcome == "committed"
assert put("cart", b"late", if_match=entry.version).error.code == "condition_failed"

call("increment_counter", key="visits", by=5, sloppy=False)
assert call("get_entry", key="visits").values == ["5"]
assert call("delete_prefix", prefix="vis", dry_run=True).count == 1
assert call("delete_prefix", prefix="vis", confirm=True).deleted == 1
assert call("status").serving and call("ready").ready
