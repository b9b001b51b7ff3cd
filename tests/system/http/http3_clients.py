"""HTTP/3 with two independent implementations.

Arguments: port, token, and the files of a client certificate. With the node's pid as well, tests a graceful stop.
"""

import asyncio
import os
import signal
import sys
from collections import defaultdict
from contextlib import AsyncExitStack

from aioquic.asyncio import QuicConnectionProtocol, connect
from aioquic.h3.connection import H3Connection
from aioquic.h3.events import DataReceived, HeadersReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.events import StopSendingReceived, StreamReset
from curl_cffi import CurlHttpVersion, requests
from jsonschema import validate
from openapi_spec_validator import validate as validate_document

PORT, TOKEN, CA, CERTIFICATE, KEY, *PID = sys.argv[1:]
BEARER = [("authorization", f"Bearer {TOKEN}")]
LARGEST = bytes(range(256)) * 4096
H3_NO_ERROR = 0x100
H3_EXCESSIVE_LOAD = 0x107


def with_curl():
    def session(**credentials):
        url = f"https://127.0.0.1:{PORT}"
        return requests.Session(
            base_url=url,
            verify=CA,  # ty: ignore[invalid-argument-type]  # takes a path, too
            http_version=CurlHttpVersion.V3ONLY,
            allow_redirects=False,
            timeout=60,
            **credentials,
        )

    anonymous = session()
    assert [anonymous.get(path).status_code for path in ["/ready", "/metrics", "/v1/keys"]] == [200, 401, 401]
    document = anonymous.get("/v1/openapi.json").json()
    validate_document(document)

    def conforms(response, status, schema):
        assert response.status_code == status, response.text
        validate(response.json(), {**document, "$ref": f"#/components/schemas/{schema}"})

    for client in [session(headers={"Authorization": f"Bearer {TOKEN}"}), session(cert=(CERTIFICATE, KEY))]:
        conforms(client.put("/v1/keys/large", data=LARGEST), 200, "Written")
        conforms(client.put("/v1/keys/large", data=LARGEST * 3), 413, "Error")
        # More than the node skips, should curl go on sending.
        conforms(client.put("/v1/keys/large", data=LARGEST * 20), 413, "Error")
        read = client.get("/v1/keys/large")
        assert (read.content, read.http_version) == (LARGEST, CurlHttpVersion.V3)
        assert read.headers["date"].endswith(" GMT")
        assert client.head("/v1/keys/large").headers["content-length"] == str(len(LARGEST))
        conforms(client.put("/v1/keys/large?blind", data=b"second"), 200, "Written")
        conforms(client.get("/v1/keys/large?json"), 200, "Reading")
        conforms(client.put("/v1/keys/large", data=b"x", headers={"If-None-Match": "*"}), 409, "Error")
        conforms(client.delete("/v1/keys/large"), 200, "Written")


class Client(QuicConnectionProtocol):
    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.http = H3Connection(self._quic)
        self.events = {}
        self.stops = defaultdict(asyncio.Queue)
        self.was_reset = asyncio.Event()

    def quic_event_received(self, event):
        if isinstance(event, StopSendingReceived):
            self.stops[event.stream_id].put_nowait(event.error_code)
        if isinstance(event, StreamReset):
            self.was_reset.set()
            return
        for received in self.http.handle_event(event):
            assert isinstance(received, HeadersReceived | DataReceived)
            self.events[received.stream_id].put_nowait(received)

    def send(self, method, path, chunks=(), headers=(), ends=True):
        stream = self._quic.get_next_available_stream_id()
        self.events[stream] = asyncio.Queue()
        fields = [
            (":method", method),
            (":scheme", "https"),
            (":authority", "localhost"),
            (":path", path),
            *headers,
        ]
        self.http.send_headers(stream, [(name.encode(), value.encode()) for name, value in fields])
        for chunk in chunks:
            self.http.send_data(stream, chunk, end_stream=False)
        self.http.send_data(stream, b"", end_stream=ends)
        self.transmit()
        return self.events[stream]

    async def request(self, *arguments):
        events, status, body = self.send(*arguments), None, b""
        while True:
            event = await events.get()
            if isinstance(event, HeadersReceived):
                status = int(dict(event.headers)[b":status"])
            elif isinstance(event, DataReceived):
                body += event.data
            if event.stream_ended:
                return status, body


def connection(has_certificate):
    configuration = QuicConfiguration(alpn_protocols=["h3"], cafile=CA, server_name="localhost")
    if has_certificate:
        configuration.load_cert_chain(CERTIFICATE, KEY)
    return connect("127.0.0.1", int(PORT), configuration=configuration, create_protocol=Client)


async def with_aioquic():
    async with connection(has_certificate=True) as client:
        watch = client.send("GET", "/v1/watch?prefix=fruit")
        await watch.get()
        assert (await client.request("PUT", "/v1/keys/fruit", [b"ap", b"", b"ple"]))[0] == 200
        assert (await client.request("PUT", "/v1/keys/fruit", [b"half"], [("content-length", "9")]))[0] == 400
        assert (await client.request("PUT", "/v1/keys/fruit", [LARGEST, b"x"]))[0] == 413
        assert (await client.request("PUT", "/v1/keys/fruit", [], [("accept", "*/*")] * 1500))[0] == 431
        assert await client.request("GET", "/v1/keys/fruit") == (200, b"apple")
        seen = b""
        while b'"values":["apple"]' not in seen:
            seen += (await watch.get()).data
        await asyncio.gather(*(client.request("POST", "/v1/counters/n") for _ in range(250)))
        assert await client.request("GET", "/v1/keys/n") == (200, b"250")

        # An upload that is refused and then neither goes on nor ends, as curl's may.
        stream = client._quic.get_next_available_stream_id()
        length = [("content-length", str(3 * len(LARGEST)))]
        assert (await client.request("PUT", "/v1/keys/fruit", [b"begun"], length, False))[0] == 413
        assert await asyncio.wait_for(client.stops[stream].get(), 25) == H3_NO_ERROR

        # Eight heads of 1 MiB each: the node stops reading, so flow control stops the sender.
        quic, senders, sent = client._quic, [], -1
        for _ in range(8):
            stream = quic.get_next_available_stream_id()
            quic.send_stream_data(stream, b"\x01\x80\x10\x00\x00" + LARGEST)
            senders.append(quic._streams[stream].sender)
        while sent != (sent := sum(sender.highest_offset for sender in senders)):
            for _ in range(5):
                await client.ping()
        assert 3 * len(LARGEST) < sent < 6 * len(LARGEST), sent

    # A head that claims a gigabyte ends the connection.
    async with connection(has_certificate=True) as client:
        quic = client._quic
        quic.send_stream_data(quic.get_next_available_stream_id(), b"\x01\xbf\xff\xff\xff")
        client.transmit()
        await client.wait_closed()
        assert quic._close_event.error_code == H3_EXCESSIVE_LOAD


async def with_unread_responses():
    async with connection(has_certificate=True) as client, connection(has_certificate=True) as stalled:
        # JSON makes this 6 MiB long, so 19 responses fill the budget.
        assert (await client.request("PUT", "/v1/keys/zeros", [bytes(len(LARGEST))]))[0] == 200
        path = "/v1/entry?key=zeros&deadline=60s"
        # Flow control now stops the node after the first MiB.
        stalled._quic._write_connection_limits = lambda **_: None
        stalled._quic._write_stream_limits = lambda **_: None
        for _ in range(21):
            stalled.send("GET", path)
        # Without the requests that wait, the first reset would take 30 s.
        await asyncio.wait_for(stalled.was_reset.wait(), 25)
        status, body = await client.request("GET", path)
        assert status == 200 and len(body) > 6 * len(LARGEST)


async def with_too_many_anonymous_clients():
    async with AsyncExitStack() as stack:

        async def new_client(has_certificate=False):
            return await stack.enter_async_context(connection(has_certificate))

        with_token, with_certificate = await new_client(), await new_client(has_certificate=True)
        assert await with_token.request("GET", "/v1/keys/fruit", [], BEARER) == (200, b"apple")
        anonymous = []
        for _ in range(4):
            anonymous += [await new_client() for _ in range(32)]
            # On a slow machine the first connections would otherwise reach the idle timeout.
            clients = [with_token, with_certificate, *anonymous]
            await asyncio.gather(*(client.request("GET", "/health") for client in clients))
        anonymous += [await new_client() for _ in range(4)]
        for client, headers in [(await new_client(), BEARER), (with_token, BEARER), (with_certificate, [])]:
            assert await client.request("GET", "/v1/keys/fruit", [], headers) == (200, b"apple")
        await anonymous[0].wait_closed()
        assert anonymous[0]._quic._close_event.reason_phrase == "too many connections"
        for client in anonymous:
            client.close()


async def while_the_node_stops(pid):
    async with connection(has_certificate=True) as client:
        stream = client._quic.get_next_available_stream_id()
        upload = client.send("PUT", "/v1/keys/late", [b"ap"], ends=False)
        watch = client.send("GET", "/v1/watch")
        await watch.get()
        os.kill(pid, signal.SIGTERM)
        seen = b""
        while b"the node is stopping" not in seen:
            seen += (await watch.get()).data
        client.http.send_data(stream, b"ple", end_stream=True)
        client.transmit()
        assert dict((await upload.get()).headers)[b":status"] == b"200"
        await client.wait_closed()
        assert client._quic._close_event.error_code == H3_NO_ERROR


if PID:
    asyncio.run(asyncio.wait_for(while_the_node_stops(int(PID[0])), 120))
else:
    with_curl()
    asyncio.run(asyncio.wait_for(with_aioquic(), 120))
    asyncio.run(asyncio.wait_for(with_unread_responses(), 120))
    asyncio.run(asyncio.wait_for(with_too_many_anonymous_clients(), 120))
