from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class DialBackRequest(_message.Message):
    __slots__ = ("peer", "ports")
    PEER_FIELD_NUMBER: _ClassVar[int]
    PORTS_FIELD_NUMBER: _ClassVar[int]
    peer: str
    ports: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, peer: _Optional[str] = ..., ports: _Optional[_Iterable[int]] = ...) -> None: ...

class DialledBack(_message.Message):
    __slots__ = ("seen", "ports", "relays", "peer")
    SEEN_FIELD_NUMBER: _ClassVar[int]
    PORTS_FIELD_NUMBER: _ClassVar[int]
    RELAYS_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    seen: str
    ports: _containers.RepeatedCompositeFieldContainer[DialledPort]
    relays: _containers.RepeatedScalarFieldContainer[str]
    peer: str
    def __init__(self, seen: _Optional[str] = ..., ports: _Optional[_Iterable[_Union[DialledPort, _Mapping]]] = ..., relays: _Optional[_Iterable[str]] = ..., peer: _Optional[str] = ...) -> None: ...

class DialledPort(_message.Message):
    __slots__ = ("port", "reason")
    PORT_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    port: int
    reason: str
    def __init__(self, port: _Optional[int] = ..., reason: _Optional[str] = ...) -> None: ...

class IdentifyRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Identity(_message.Message):
    __slots__ = ("peer",)
    PEER_FIELD_NUMBER: _ClassVar[int]
    peer: str
    def __init__(self, peer: _Optional[str] = ...) -> None: ...
