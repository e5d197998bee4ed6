"""Every message has a protobuf twin with exactly its fields, and survives the way there and back bit by bit."""

from __future__ import annotations

import dataclasses
import math
import struct
import typing
from enum import Enum
from functools import cache
from pathlib import Path
from random import Random
from typing import Any

import numpy as np
import pytest
from google.protobuf import descriptor_pb2
from hypothesis import given
from hypothesis import strategies as st

from dcnr.errors import WireError
from dcnr.ids import Incarnation
from dcnr.protocol import messages
from dcnr.protocol.machine import Handle, TensorRef
from dcnr.protocol.messages import Heartbeat, Message, Progress, StepSummary
from dcnr.runtime.transport.grpc import codec
from dcnr.runtime.transport.grpc.codec import MESSAGE_CLASSES, from_proto, parse, proto_class, to_proto
from dcnr.runtime.transport.grpc.generated import (
    group_pb2,
    link_pb2,
    messages_pb2,
    reachability_pb2,
    relay_pb2,
    services_pb2,
)
from dcnr.runtime.transport.grpc.link import chunk_frame, control_frame
from tests.runtime.transport.peers import beat, frame_of

BASELINE = Path(__file__).parents[3] / "proto" / "baseline.binpb"
NEVER_SENT = {"Data/PutObject", "ObjectStored", "HeldSnapshot", "SegmentPosition"}
"""The call and the messages of the baseline that no supported peer uses. They are gone, and have no number to reserve."""
EXAMPLES = 200
INTEGERS = (0, 1, -1, 127, 128, 2**31, 2**32, -(2**31) - 1, 2**63 - 1, -(2**63))
FLOATS = (0.0, -0.0, 1.0, 0.1, -1e-9, 5e-324, 1.7976931348623157e308, math.inf, -math.inf)
CHARACTERS = "\0\n\x7f a0\u00e9\u0301\u07ff\u0800\u20ac\ud7ff\ue000\ufeff\uffff\U00010000\U0001f600\U0010ffff"


def _value(hint: Any, random: Random) -> Any:
    """One of this type, often an extreme one."""
    hint, origin, arguments = _parts(hint)
    if type(None) in arguments:
        hint, origin, arguments = _parts(random.choice(arguments))
        if hint is type(None):
            return None
    if origin is tuple:
        if arguments[-1] is Ellipsis:
            arguments = arguments[:1] * random.randrange(4)
        return tuple(_value(argument, random) for argument in arguments)
    if hint is str:
        return "".join(random.choices(CHARACTERS, k=random.randrange(9)))
    if hint is int:
        return random.choice((*INTEGERS, random.randrange(-(2**63), 2**63)))
    if hint is bool:
        return random.random() < 0.5
    if hint is float:
        return random.choice((*FLOATS, random.uniform(-1, 1), random.uniform(-1e300, 1e300)))
    if hint is bytes:
        return random.randbytes(random.randrange(9))
    if hint is TensorRef:
        shape = tuple(random.choice((0, 1, 7, 2**40)) for _ in range(random.randrange(5)))
        digest = random.choice((None, _value(str, random)))
        return TensorRef(handle=Handle(0), shape=shape, dtype=_value(str, random), digest=digest)
    if issubclass(hint, Enum):
        return random.choice(list(hint))
    return hint(**{name: _value(inner, random) for name, inner in _fields(hint).items()})


@cache
def _parts(hint: Any) -> tuple[Any, Any, tuple[Any, ...]]:
    """The type behind any ``NewType``, with its origin and its arguments."""
    while hasattr(hint, "__supertype__"):
        hint = hint.__supertype__
    return hint, typing.get_origin(hint), typing.get_args(hint)


@cache
def _fields(message: type[Any]) -> dict[str, Any]:
    hints = typing.get_type_hints(message)
    return {field.name: hints[field.name] for field in dataclasses.fields(message)}


def test_every_message_class_is_known() -> None:
    declared = {
        value
        for value in vars(messages).values()
        if isinstance(value, type) and issubclass(value, Message) and value is not Message
    }
    assert declared == set(MESSAGE_CLASSES)
    assert len(declared) > 60


def test_the_proto_twins_have_exactly_the_fields() -> None:
    wrong = []
    for message in (Incarnation, *MESSAGE_CLASSES):
        twin = getattr(messages_pb2, message.__name__).DESCRIPTOR
        found = {field.name for field in twin.fields}
        expected = {field.name for field in dataclasses.fields(message)}
        wrong += [f"{message.__name__}.{name} is in only one of the two" for name in found ^ expected]
        wrong += [
            f"{message.__name__}.{field.name}: bits or range would be lost"
            for field in twin.fields
            if field.type in {field.TYPE_FLOAT, field.TYPE_INT32, field.TYPE_UINT64}
        ]
    assert not wrong


@pytest.mark.trial
def test_messages_survive_the_wire() -> None:
    """Without Hypothesis, whose own work would take twenty times as long as the codec's."""
    wrong = {}
    for message in MESSAGE_CLASSES:
        random = Random(message.__name__)
        for _ in range(EXAMPLES):
            original = _value(message, random)
            there = from_proto(parse(proto_class(message), to_proto(original).SerializeToString()))
            if repr(there) != repr(original):
                wrong[message.__name__] = (original, there)
    assert not wrong


@given(st.integers(0, 2**64 - 1))
def test_every_bit_of_a_float_survives(bits: int) -> None:
    (value,) = struct.unpack("<d", bits.to_bytes(8, "little"))
    data = to_proto(StepSummary(vnode="v", grad_sq=value, finite=False)).SerializeToString()  # type: ignore[arg-type]
    there = from_proto(parse(messages_pb2.StepSummary, data)).grad_sq
    assert math.isnan(value) or struct.pack("<d", there) == struct.pack("<d", value)
    assert math.isnan(there) == math.isnan(value)


@pytest.mark.parametrize(
    ("proto", "problem"),
    [
        (messages_pb2.FrameAck(status=9), "FrameAck.status: 9"),
        (messages_pb2.Register(), "Register without descriptor"),
        (messages_pb2.Register(descriptor=messages_pb2.Descriptor()), "Descriptor without incarnation"),
        (messages_pb2.Tensor(shape=[1]), "has no message class"),
        (
            messages_pb2.TensorFrame(
                target_incarnation=messages_pb2.Incarnation(), tensor=messages_pb2.Tensor(shape=[2, -1])
            ),
            r"shape \(2, -1\)",
        ),
    ],
)
def test_a_frame_that_is_no_message_is_refused(proto: Any, problem: str) -> None:
    with pytest.raises(WireError, match=problem):
        from_proto(proto)


@pytest.mark.parametrize(
    "message",
    [
        dataclasses.replace(beat(0), sequence=2**63),
        dataclasses.replace(beat(0), sequence="one"),
        dataclasses.replace(beat(0), progress=(beat(1),)),
        StepSummary(vnode="\ud800", grad_sq=0.0, finite=True),  # type: ignore[arg-type]
    ],
)
def test_values_that_do_not_fit_are_refused_before_they_are_sent(message: Message) -> None:
    with pytest.raises(WireError, match=r"Heartbeat|StepSummary|Progress"):
        to_proto(message)


def test_bytes_that_are_no_message_are_refused() -> None:
    with pytest.raises(WireError, match="malformed Heartbeat"):
        parse(proto_class(Heartbeat), b"\xff\xff")


def test_only_control_messages_travel_as_control_frames() -> None:
    assert link_pb2.Frame.FromString(control_frame(beat(3))).heartbeat.sequence == 3
    with pytest.raises(WireError, match="Progress is not a control message"):
        control_frame(Progress(session="s", epoch=1, tasks_done=0, task_age_s=0, task_usual_s=0))  # type: ignore[arg-type]


@given(st.binary(max_size=2000), st.booleans())
def test_a_chunk_is_what_protobuf_itself_would_write(data: bytes, begins: bool) -> None:
    chunk = link_pb2.Chunk(frame=5, offset=0 if begins else 300, last=True)
    if begins:
        chunk.header.CopyFrom(to_proto(frame_of(np.frombuffer(data, np.uint8))))
    part = chunk_frame(chunk, memoryview(data))
    chunk.data = data
    assert link_pb2.Frame.FromString(part) == link_pb2.Frame(chunk=chunk)
    # An empty field may be left out or not: the only difference there is.
    assert not data or link_pb2.Frame(chunk=chunk).SerializeToString() == part


# --- fields are only ever added ----------------------------------------------------------------------------


def _described() -> descriptor_pb2.FileDescriptorSet:
    files = descriptor_pb2.FileDescriptorSet()
    for module in (messages_pb2, link_pb2, services_pb2, group_pb2, reachability_pb2, relay_pb2):
        module.DESCRIPTOR.CopyToProto(files.file.add())
    return files


def _facts(files: descriptor_pb2.FileDescriptorSet) -> dict[str, tuple[Any, ...]]:
    """Everything that a peer of another version relies on, by name."""
    facts: dict[str, tuple[Any, ...]] = {}
    for file in files.file:
        for message in file.message_type:
            facts[message.name] = ("message",)
            for field in message.field:
                facts[f"{message.name}.{field.name}"] = (
                    field.number,
                    field.type,
                    field.label,
                    field.type_name,
                    message.oneof_decl[field.oneof_index].name if field.HasField("oneof_index") else "",
                )
        for enum in file.enum_type:
            for value in enum.value:
                facts[f"{enum.name}.{value.name}"] = (value.number,)
        for service in file.service:
            for rpc in service.method:
                facts[f"{service.name}/{rpc.name}"] = (
                    rpc.input_type,
                    rpc.output_type,
                    rpc.client_streaming,
                    rpc.server_streaming,
                )
    return facts


def test_the_read_rights_in_the_news_for_many_pnodes_are_converted_once() -> None:
    def news(operator: str, subject: str) -> messages.CommunityNews:
        standing = messages.MachineStanding(subject=subject, reader=messages.Reader(person="ana"))
        rights = messages.ReadRights(machines=(standing,), sessions=())
        return messages.CommunityNews(charters=(), blocked=(), revoked=(), operator=operator, rights=rights)

    first, second, changed = news("ann", "laptop"), news("ben", "laptop"), news("ann", "desktop")
    convert = next(encode for name, encode, _ in codec._CONVERSIONS[type(first)].fields if name == "rights")
    assert convert(first.rights) is convert(second.rights)
    to_proto(first).rights.Clear()  # It is a copy.
    assert [from_proto(to_proto(sent)) for sent in (second, changed)] == [second, changed]


def _changes(baseline: descriptor_pb2.FileDescriptorSet, current: descriptor_pb2.FileDescriptorSet) -> set[str]:
    """The names of what is gone or changed, except the fields whose numbers are reserved now."""
    reserved = {message.name: message.reserved_range for file in current.file for message in file.message_type}
    retired = {
        f"{message.name}.{field.name}"
        for file in baseline.file
        for message in file.message_type
        for field in message.field
        if any(span.start <= field.number < span.end for span in reserved.get(message.name, ()))
    }
    facts = _facts(current)
    return {
        name
        for name, fact in _facts(baseline).items()
        if facts.get(name) != fact and (name in facts or name not in retired)
    }


def test_nothing_of_the_committed_description_is_gone_or_changed() -> None:
    baseline = descriptor_pb2.FileDescriptorSet.FromString(BASELINE.read_bytes())
    assert len(_facts(baseline)) > 300
    changed = {name for name in _changes(baseline, _described()) if name.partition(".")[0] not in NEVER_SENT}
    assert changed == set(), "a peer of an older version would misunderstand; add a new field instead"
    assert not NEVER_SENT & _facts(_described()).keys()


def test_a_field_may_only_go_if_its_number_is_reserved() -> None:
    current = _described()
    heartbeat = next(message for message in current.file[0].message_type if message.name == "Heartbeat")
    field = heartbeat.field.pop()
    assert _changes(_described(), current) == {f"Heartbeat.{field.name}"}
    heartbeat.reserved_range.add(start=field.number, end=field.number + 1)
    assert _changes(_described(), current) == set()
    heartbeat.field.add(name=field.name, number=999, type=field.type, label=field.label)
    assert _changes(_described(), current) == {f"Heartbeat.{field.name}"}
