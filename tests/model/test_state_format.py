"""How a state object begins that a PNode may have written wrongly."""

from __future__ import annotations

import json
from typing import Any

import pytest

from dcnr.model.state_format import encode_header, read_header, weights_only

WEIGHT = {"dtype": "F32", "shape": [2], "data_offsets": [8, 16]}


def state(header: Any) -> bytes:
    text = header if isinstance(header, bytes) else json.dumps(header).encode()
    return len(text).to_bytes(8, "little") + text


def test_weights_begin_after_the_state_of_the_optimizer() -> None:
    begin = state({"optim.w.exp_avg": {**WEIGHT, "data_offsets": [0, 8]}, "param.w": WEIGHT})
    assert weights_only(begin) == (encode_header([("param.w", "F32", [2])]), len(begin) + 8)


def test_a_header_is_read_back() -> None:
    begin = encode_header([("w", "F32", [2])], {"format": "pt"})
    header = {"__metadata__": {"format": "pt"}, "w": {**WEIGHT, "data_offsets": [0, 8]}}
    assert read_header(memoryview(begin + bytes(8))) == (header, len(begin))


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"abc", "3 bytes are not a state object"),
        (state({})[:-1], "truncated header: it ends at byte 10, found 9 bytes"),
        (state([]), "malformed header"),
        (state(b"[" * 100_000), "malformed header"),
    ],
    ids=["short", "truncated", "list", "nested"],
)
def test_bytes_without_a_header_are_refused(data: bytes, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        read_header(data)


@pytest.mark.parametrize(
    "header",
    [
        7,
        b"[" * 100_000,
        {"param.w": {}},
        {"param.w": {**WEIGHT, "dtype": "F8"}},
        {"param.w": {**WEIGHT, "shape": ["2"]}},
        {"param.w": {**WEIGHT, "data_offsets": [0.5, 8]}},
        {"param.w": {**WEIGHT, "data_offsets": [-8, 0]}},
    ],
)
def test_a_malformed_header_is_refused(header: Any) -> None:
    with pytest.raises(ValueError):
        weights_only(state(header))
