"""Calls every RPC and every route with whatever a caller could know, and returns all bytes of the replies."""

import asyncio
import json
import re
import urllib.error
import urllib.request
from contextlib import suppress

import grpc
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message_factory import GetMessageClass

from dcnr.base.limits import LIMITS
from dcnr.errors import DCNRError
from dcnr.runtime.transport.grpc.generated import services_pb2

METHODS = [method for service in services_pb2.DESCRIPTOR.services_by_name.values() for method in service.methods]
ENDLESS = {"FollowSession", "FollowReplicas"}
"""The streams that may not end. All other calls are read to their end, so that a busy machine hides no reply."""
STREAM_S = 2.0
"""Time for which such a stream is read."""


def requests_for(method, known):
    """Yields a request for each variant in ``known``, with every text field that the variant names."""
    seen = set()
    for values in known:
        request = GetMessageClass(method.input_type)()
        for field in method.input_type.fields:
            if field.type == FieldDescriptor.TYPE_STRING and field.name in values:
                if field.is_repeated:
                    getattr(request, field.name).append(values[field.name])
                else:
                    setattr(request, field.name, values[field.name])
        if (data := request.SerializeToString()) not in seen:
            seen.add(data)
            yield data


async def call_every_rpc(security, addresses, known, rows):
    """``known``: values of requests' fields by name, in variants. ``rows``: references to examples, with valid tokens."""
    replies = []

    async def attempt(channel, method, request):
        sent = iter([request]) if method.client_streaming else request
        with suppress(TimeoutError), channel.call(method, sent, raw=True) as call:
            try:
                async with asyncio.timeout(STREAM_S if method.name in ENDLESS else None):
                    if method.server_streaming:
                        async for reply in call:
                            replies.append(reply)
                    else:
                        replies.append(await call)
            except grpc.aio.AioRpcError as error:
                replies.append(repr((error.details(), error.trailing_metadata())).encode())

    calls = [(method, request) for method in METHODS for request in requests_for(method, known)]
    calls += [(method, one) for method in METHODS if method.name == "GetRows" for one in rows]
    for address in addresses:
        with suppress(DCNRError):
            async with await security.open_channel(address, LIMITS.reply_bytes) as channel:
                await asyncio.gather(*(attempt(channel, *call) for call in calls))
    assert replies, "no server has answered"
    return b"\n".join(replies)


def request(address, key, path, body=None, timeout_s=120):
    """Returns the status and the body of the reply. With a body, the request is a POST."""
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {key}"} if key else {})
    sent = urllib.request.Request(
        f"http://{address}{path}", None if body is None else json.dumps(body).encode(), headers
    )
    try:
        response = urllib.request.urlopen(sent, timeout=timeout_s)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        is_endless = path.endswith("/events") and response.status == 200
        return response.status, response.read1() if is_endless else response.read()


def call_every_route(address, key, endpoints, id, body):
    """``endpoints``: the method and path of each route. ``id`` fills their parameters."""
    replies = []
    for method, path in endpoints:
        status, reply = request(address, key, re.sub(r"{.*?}", id, path), body if method == "POST" else None)
        assert status != 429 or not key, "the rate limit would hide a leak"
        replies.append(reply)
    return b"\n".join(replies)
