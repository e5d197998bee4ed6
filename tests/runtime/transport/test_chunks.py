"""Chunks are taken apart by hand, with the same result as by protobuf."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.errors import WireError
from dcnr.runtime.transport.grpc.generated import link_pb2
from dcnr.runtime.transport.grpc.link import chunk_frame, split_chunk

pytestmark = pytest.mark.portable


_NUMBERS = st.integers(-(2**63), 2**63 - 1)


@st.composite
def chunks(draw: st.DrawFn) -> link_pb2.Chunk:
    chunk = link_pb2.Chunk(
        frame=draw(_NUMBERS),
        size=draw(_NUMBERS),
        offset=draw(_NUMBERS),
        last=draw(st.booleans()),
        answer=draw(st.booleans()),
    )
    if draw(st.booleans()):
        chunk.header.session = draw(st.text(max_size=9))
        chunk.header.edge = draw(_NUMBERS)
    return chunk


@given(chunks(), st.binary(max_size=400))
def test_a_chunk_comes_back_whole(chunk: link_pb2.Chunk, data: bytes) -> None:
    frame = chunk_frame(chunk, memoryview(data))
    found = split_chunk(frame)
    assert found is not None
    assert found[0] == chunk
    assert bytes(found[1]) == data
    parsed = link_pb2.Frame.FromString(frame).chunk
    assert (parsed.data, parsed.frame) == (data, chunk.frame)


@given(chunks(), st.binary(min_size=1, max_size=40), st.data())
def test_damaged_bytes_are_never_read_otherwise_than_by_protobuf(
    chunk: link_pb2.Chunk, data: bytes, choose: st.DataObject
) -> None:
    frame = bytearray(chunk_frame(chunk, memoryview(data)))
    frame[choose.draw(st.integers(0, len(frame) - 1))] = choose.draw(st.integers(0, 255))
    damaged = bytes(frame[: choose.draw(st.integers(0, len(frame)))])
    try:
        found = split_chunk(damaged)
    except WireError:
        found = None
    if found is not None:
        parsed = link_pb2.Frame.FromString(damaged).chunk
        assert parsed.data == bytes(found[1])
        parsed.ClearField("data")
        assert parsed == found[0]


@given(st.binary(max_size=60))
def test_other_frames_are_left_to_protobuf(data: bytes) -> None:
    assert split_chunk(link_pb2.Frame(piece=link_pb2.Piece(data=data)).SerializeToString()) is None
