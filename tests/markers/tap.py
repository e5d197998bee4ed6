"""Records every gRPC message that a forked process receives, after decryption and decompression, and plants a leak in it on request."""

import os
from types import FunctionType

import grpc
import grpc._common

from dcnr.community.trust import readers

TAP = "PYTEST_TAP"
"""Environment variable with the file to which a process appends what it receives."""
LEAK = "PYTEST_PLANTED_LEAK"
"""Environment variable with which a process lets every machine read everything."""


def _record(data):
    if data and (path := os.environ.get(TAP)):
        with open(path, "ab") as file:
            file.write(data)


def _tapped_handler(make_handler):
    def make(behavior, request_deserializer=None, response_serializer=None):
        def deserialize(data):
            _record(data)
            return request_deserializer(data) if request_deserializer else data

        return make_handler(behavior, deserialize, response_serializer)

    return make


def install():
    """Taps the replies of this process's calls and the requests to its servers. Forked children follow their own variables."""
    deserialize = grpc._common.deserialize

    def deserialize_reply(data, deserializer):
        _record(data)
        return deserialize(data, deserializer)

    grpc._common.deserialize = deserialize_reply
    for kind in ("unary_unary", "unary_stream", "stream_unary", "stream_stream"):
        name = f"{kind}_rpc_method_handler"
        setattr(grpc, name, _tapped_handler(getattr(grpc, name)))
    _allow_planted_leak()


def _allow_planted_leak():
    """Replaces the code of ``may_read``, because many modules have imported the function by now."""
    readers.decide = FunctionType(readers.may_read.__code__, vars(readers))
    readers.is_planted = lambda: LEAK in os.environ

    def may_read(reader, privacy):
        return is_planted() or decide(reader, privacy)  # noqa: F821 - The code runs with the globals of that module.

    readers.may_read.__code__ = may_read.__code__
