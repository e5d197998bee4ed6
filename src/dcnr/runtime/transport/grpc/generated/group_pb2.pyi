from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class GroupOffer(_message.Message):
    __slots__ = ("version", "numeric_class", "node_types", "features", "memory_bytes", "threads", "gflops", "port", "takes_notes", "kernel_gflops")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    NUMERIC_CLASS_FIELD_NUMBER: _ClassVar[int]
    NODE_TYPES_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    THREADS_FIELD_NUMBER: _ClassVar[int]
    GFLOPS_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    TAKES_NOTES_FIELD_NUMBER: _ClassVar[int]
    KERNEL_GFLOPS_FIELD_NUMBER: _ClassVar[int]
    version: int
    numeric_class: str
    node_types: _containers.RepeatedScalarFieldContainer[str]
    features: _containers.RepeatedScalarFieldContainer[str]
    memory_bytes: int
    threads: int
    gflops: float
    port: int
    takes_notes: bool
    kernel_gflops: float
    def __init__(self, version: _Optional[int] = ..., numeric_class: _Optional[str] = ..., node_types: _Optional[_Iterable[str]] = ..., features: _Optional[_Iterable[str]] = ..., memory_bytes: _Optional[int] = ..., threads: _Optional[int] = ..., gflops: _Optional[float] = ..., port: _Optional[int] = ..., takes_notes: _Optional[bool] = ..., kernel_gflops: _Optional[float] = ...) -> None: ...

class GroupWelcome(_message.Message):
    __slots__ = ("idle",)
    IDLE_FIELD_NUMBER: _ClassVar[int]
    idle: str
    def __init__(self, idle: _Optional[str] = ...) -> None: ...

class GroupPiece(_message.Message):
    __slots__ = ("head", "sizes", "failure", "vnode", "reason_code", "data")
    HEAD_FIELD_NUMBER: _ClassVar[int]
    SIZES_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    VNODE_FIELD_NUMBER: _ClassVar[int]
    REASON_CODE_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    head: str
    sizes: _containers.RepeatedScalarFieldContainer[int]
    failure: str
    vnode: str
    reason_code: str
    data: bytes
    def __init__(self, head: _Optional[str] = ..., sizes: _Optional[_Iterable[int]] = ..., failure: _Optional[str] = ..., vnode: _Optional[str] = ..., reason_code: _Optional[str] = ..., data: _Optional[bytes] = ...) -> None: ...
