from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Direction(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DIRECTION_FORWARD: _ClassVar[Direction]
    DIRECTION_BACKWARD: _ClassVar[Direction]

class FrameStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    FRAME_STATUS_ACCEPTED: _ClassVar[FrameStatus]
    FRAME_STATUS_DUPLICATE: _ClassVar[FrameStatus]
    FRAME_STATUS_STALE: _ClassVar[FrameStatus]
    FRAME_STATUS_NO_TICKET: _ClassVar[FrameStatus]
    FRAME_STATUS_REFUSED: _ClassVar[FrameStatus]
DIRECTION_FORWARD: Direction
DIRECTION_BACKWARD: Direction
FRAME_STATUS_ACCEPTED: FrameStatus
FRAME_STATUS_DUPLICATE: FrameStatus
FRAME_STATUS_STALE: FrameStatus
FRAME_STATUS_NO_TICKET: FrameStatus
FRAME_STATUS_REFUSED: FrameStatus

class Incarnation(_message.Message):
    __slots__ = ("boot", "nonce")
    BOOT_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    boot: int
    nonce: str
    def __init__(self, boot: _Optional[int] = ..., nonce: _Optional[str] = ...) -> None: ...

class Tensor(_message.Message):
    __slots__ = ("shape", "dtype", "digest")
    SHAPE_FIELD_NUMBER: _ClassVar[int]
    DTYPE_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    shape: _containers.RepeatedScalarFieldContainer[int]
    dtype: str
    digest: str
    def __init__(self, shape: _Optional[_Iterable[int]] = ..., dtype: _Optional[str] = ..., digest: _Optional[str] = ...) -> None: ...

class VNodeVersion(_message.Message):
    __slots__ = ("vnode", "version")
    VNODE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    vnode: str
    version: int
    def __init__(self, vnode: _Optional[str] = ..., version: _Optional[int] = ...) -> None: ...

class StepScale(_message.Message):
    __slots__ = ("step", "scale")
    STEP_FIELD_NUMBER: _ClassVar[int]
    SCALE_FIELD_NUMBER: _ClassVar[int]
    step: int
    scale: float
    def __init__(self, step: _Optional[int] = ..., scale: _Optional[float] = ...) -> None: ...

class StepMicrobatch(_message.Message):
    __slots__ = ("step", "microbatch")
    STEP_FIELD_NUMBER: _ClassVar[int]
    MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    step: int
    microbatch: int
    def __init__(self, step: _Optional[int] = ..., microbatch: _Optional[int] = ...) -> None: ...

class Capabilities(_message.Message):
    __slots__ = ("cores", "memory_bytes", "architecture", "numeric_class", "class_facts", "gflops", "threads", "workers", "accelerator", "catalogue", "hostname", "node_types", "features", "data_from", "name", "contributing_class", "upload_limit_bytes_per_s", "member_bytes", "member_threads", "portable_class", "portable_gflops", "libraries", "accelerator_gflops", "accelerator_bytes", "often_away", "pinned_cores", "serving_gpu", "version", "kernel_gflops")
    CORES_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    ARCHITECTURE_FIELD_NUMBER: _ClassVar[int]
    NUMERIC_CLASS_FIELD_NUMBER: _ClassVar[int]
    CLASS_FACTS_FIELD_NUMBER: _ClassVar[int]
    GFLOPS_FIELD_NUMBER: _ClassVar[int]
    THREADS_FIELD_NUMBER: _ClassVar[int]
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    ACCELERATOR_FIELD_NUMBER: _ClassVar[int]
    CATALOGUE_FIELD_NUMBER: _ClassVar[int]
    HOSTNAME_FIELD_NUMBER: _ClassVar[int]
    NODE_TYPES_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    DATA_FROM_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    CONTRIBUTING_CLASS_FIELD_NUMBER: _ClassVar[int]
    UPLOAD_LIMIT_BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    MEMBER_BYTES_FIELD_NUMBER: _ClassVar[int]
    MEMBER_THREADS_FIELD_NUMBER: _ClassVar[int]
    PORTABLE_CLASS_FIELD_NUMBER: _ClassVar[int]
    PORTABLE_GFLOPS_FIELD_NUMBER: _ClassVar[int]
    LIBRARIES_FIELD_NUMBER: _ClassVar[int]
    ACCELERATOR_GFLOPS_FIELD_NUMBER: _ClassVar[int]
    ACCELERATOR_BYTES_FIELD_NUMBER: _ClassVar[int]
    OFTEN_AWAY_FIELD_NUMBER: _ClassVar[int]
    PINNED_CORES_FIELD_NUMBER: _ClassVar[int]
    SERVING_GPU_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    KERNEL_GFLOPS_FIELD_NUMBER: _ClassVar[int]
    cores: int
    memory_bytes: int
    architecture: str
    numeric_class: str
    class_facts: _containers.RepeatedScalarFieldContainer[str]
    gflops: float
    threads: int
    workers: int
    accelerator: str
    catalogue: str
    hostname: str
    node_types: _containers.RepeatedScalarFieldContainer[str]
    features: _containers.RepeatedScalarFieldContainer[str]
    data_from: _containers.RepeatedScalarFieldContainer[str]
    name: str
    contributing_class: str
    upload_limit_bytes_per_s: float
    member_bytes: _containers.RepeatedScalarFieldContainer[int]
    member_threads: int
    portable_class: str
    portable_gflops: float
    libraries: _containers.RepeatedScalarFieldContainer[str]
    accelerator_gflops: float
    accelerator_bytes: int
    often_away: bool
    pinned_cores: _containers.RepeatedScalarFieldContainer[int]
    serving_gpu: ServingGpu
    version: str
    kernel_gflops: float
    def __init__(self, cores: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., architecture: _Optional[str] = ..., numeric_class: _Optional[str] = ..., class_facts: _Optional[_Iterable[str]] = ..., gflops: _Optional[float] = ..., threads: _Optional[int] = ..., workers: _Optional[int] = ..., accelerator: _Optional[str] = ..., catalogue: _Optional[str] = ..., hostname: _Optional[str] = ..., node_types: _Optional[_Iterable[str]] = ..., features: _Optional[_Iterable[str]] = ..., data_from: _Optional[_Iterable[str]] = ..., name: _Optional[str] = ..., contributing_class: _Optional[str] = ..., upload_limit_bytes_per_s: _Optional[float] = ..., member_bytes: _Optional[_Iterable[int]] = ..., member_threads: _Optional[int] = ..., portable_class: _Optional[str] = ..., portable_gflops: _Optional[float] = ..., libraries: _Optional[_Iterable[str]] = ..., accelerator_gflops: _Optional[float] = ..., accelerator_bytes: _Optional[int] = ..., often_away: _Optional[bool] = ..., pinned_cores: _Optional[_Iterable[int]] = ..., serving_gpu: _Optional[_Union[ServingGpu, _Mapping]] = ..., version: _Optional[str] = ..., kernel_gflops: _Optional[float] = ...) -> None: ...

class ServingGpu(_message.Message):
    __slots__ = ("name", "memory_bytes", "unified", "gflops", "failure")
    NAME_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    UNIFIED_FIELD_NUMBER: _ClassVar[int]
    GFLOPS_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    name: str
    memory_bytes: int
    unified: bool
    gflops: float
    failure: str
    def __init__(self, name: _Optional[str] = ..., memory_bytes: _Optional[int] = ..., unified: _Optional[bool] = ..., gflops: _Optional[float] = ..., failure: _Optional[str] = ...) -> None: ...

class Descriptor(_message.Message):
    __slots__ = ("peer", "incarnation", "role", "addresses", "version_min", "version_max", "relay")
    PEER_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    VERSION_MIN_FIELD_NUMBER: _ClassVar[int]
    VERSION_MAX_FIELD_NUMBER: _ClassVar[int]
    RELAY_FIELD_NUMBER: _ClassVar[int]
    peer: str
    incarnation: Incarnation
    role: str
    addresses: _containers.RepeatedScalarFieldContainer[str]
    version_min: int
    version_max: int
    relay: bool
    def __init__(self, peer: _Optional[str] = ..., incarnation: _Optional[_Union[Incarnation, _Mapping]] = ..., role: _Optional[str] = ..., addresses: _Optional[_Iterable[str]] = ..., version_min: _Optional[int] = ..., version_max: _Optional[int] = ..., relay: _Optional[bool] = ...) -> None: ...

class Signed(_message.Message):
    __slots__ = ("body", "key", "signature")
    BODY_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    body: bytes
    key: bytes
    signature: bytes
    def __init__(self, body: _Optional[bytes] = ..., key: _Optional[bytes] = ..., signature: _Optional[bytes] = ...) -> None: ...

class Introduce(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Introduced(_message.Message):
    __slots__ = ("record", "charters", "admission")
    RECORD_FIELD_NUMBER: _ClassVar[int]
    CHARTERS_FIELD_NUMBER: _ClassVar[int]
    ADMISSION_FIELD_NUMBER: _ClassVar[int]
    record: Signed
    charters: _containers.RepeatedScalarFieldContainer[bytes]
    admission: _containers.RepeatedCompositeFieldContainer[Signed]
    def __init__(self, record: _Optional[_Union[Signed, _Mapping]] = ..., charters: _Optional[_Iterable[bytes]] = ..., admission: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ...) -> None: ...

class Proof(_message.Message):
    __slots__ = ("proof", "admission")
    PROOF_FIELD_NUMBER: _ClassVar[int]
    ADMISSION_FIELD_NUMBER: _ClassVar[int]
    proof: Signed
    admission: _containers.RepeatedCompositeFieldContainer[Signed]
    def __init__(self, proof: _Optional[_Union[Signed, _Mapping]] = ..., admission: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ...) -> None: ...

class Join(_message.Message):
    __slots__ = ("join_key", "peer", "key")
    JOIN_KEY_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    join_key: str
    peer: str
    key: bytes
    def __init__(self, join_key: _Optional[str] = ..., peer: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class Joined(_message.Message):
    __slots__ = ("admission", "copy_secret")
    ADMISSION_FIELD_NUMBER: _ClassVar[int]
    COPY_SECRET_FIELD_NUMBER: _ClassVar[int]
    admission: Signed
    copy_secret: str
    def __init__(self, admission: _Optional[_Union[Signed, _Mapping]] = ..., copy_secret: _Optional[str] = ...) -> None: ...

class CreateInvite(_message.Message):
    __slots__ = ("uses", "valid_s")
    USES_FIELD_NUMBER: _ClassVar[int]
    VALID_S_FIELD_NUMBER: _ClassVar[int]
    uses: int
    valid_s: float
    def __init__(self, uses: _Optional[int] = ..., valid_s: _Optional[float] = ...) -> None: ...

class CreateCopyInvite(_message.Message):
    __slots__ = ("valid_s", "join_key", "secret", "standby")
    VALID_S_FIELD_NUMBER: _ClassVar[int]
    JOIN_KEY_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    STANDBY_FIELD_NUMBER: _ClassVar[int]
    valid_s: float
    join_key: str
    secret: str
    standby: str
    def __init__(self, valid_s: _Optional[float] = ..., join_key: _Optional[str] = ..., secret: _Optional[str] = ..., standby: _Optional[str] = ...) -> None: ...

class InviteCreated(_message.Message):
    __slots__ = ("invite", "join_key", "community", "addresses", "single_copy", "outcome", "by")
    INVITE_FIELD_NUMBER: _ClassVar[int]
    JOIN_KEY_FIELD_NUMBER: _ClassVar[int]
    COMMUNITY_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    invite: str
    join_key: str
    community: str
    addresses: _containers.RepeatedScalarFieldContainer[str]
    single_copy: bool
    outcome: str
    by: str
    def __init__(self, invite: _Optional[str] = ..., join_key: _Optional[str] = ..., community: _Optional[str] = ..., addresses: _Optional[_Iterable[str]] = ..., single_copy: _Optional[bool] = ..., outcome: _Optional[str] = ..., by: _Optional[str] = ...) -> None: ...

class RevokeInvite(_message.Message):
    __slots__ = ("invite", "members")
    INVITE_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    invite: str
    members: bool
    def __init__(self, invite: _Optional[str] = ..., members: _Optional[bool] = ...) -> None: ...

class InviteRevoked(_message.Message):
    __slots__ = ("invite", "single_copy")
    INVITE_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    invite: str
    single_copy: bool
    def __init__(self, invite: _Optional[str] = ..., single_copy: _Optional[bool] = ...) -> None: ...

class ListInvites(_message.Message):
    __slots__ = ("invite",)
    INVITE_FIELD_NUMBER: _ClassVar[int]
    invite: str
    def __init__(self, invite: _Optional[str] = ...) -> None: ...

class InviteInfo(_message.Message):
    __slots__ = ("invite", "until_unix_s", "uses", "joined", "revoked", "machines", "standby")
    INVITE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_S_FIELD_NUMBER: _ClassVar[int]
    USES_FIELD_NUMBER: _ClassVar[int]
    JOINED_FIELD_NUMBER: _ClassVar[int]
    REVOKED_FIELD_NUMBER: _ClassVar[int]
    MACHINES_FIELD_NUMBER: _ClassVar[int]
    STANDBY_FIELD_NUMBER: _ClassVar[int]
    invite: str
    until_unix_s: int
    uses: int
    joined: int
    revoked: bool
    machines: _containers.RepeatedScalarFieldContainer[str]
    standby: str
    def __init__(self, invite: _Optional[str] = ..., until_unix_s: _Optional[int] = ..., uses: _Optional[int] = ..., joined: _Optional[int] = ..., revoked: _Optional[bool] = ..., machines: _Optional[_Iterable[str]] = ..., standby: _Optional[str] = ...) -> None: ...

class InviteList(_message.Message):
    __slots__ = ("unix_s", "invites")
    UNIX_S_FIELD_NUMBER: _ClassVar[int]
    INVITES_FIELD_NUMBER: _ClassVar[int]
    unix_s: float
    invites: _containers.RepeatedCompositeFieldContainer[InviteInfo]
    def __init__(self, unix_s: _Optional[float] = ..., invites: _Optional[_Iterable[_Union[InviteInfo, _Mapping]]] = ...) -> None: ...

class BlockPeer(_message.Message):
    __slots__ = ("peer", "undo")
    PEER_FIELD_NUMBER: _ClassVar[int]
    UNDO_FIELD_NUMBER: _ClassVar[int]
    peer: str
    undo: bool
    def __init__(self, peer: _Optional[str] = ..., undo: _Optional[bool] = ...) -> None: ...

class PeerBlocked(_message.Message):
    __slots__ = ("peer", "undo", "single_copy")
    PEER_FIELD_NUMBER: _ClassVar[int]
    UNDO_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    peer: str
    undo: bool
    single_copy: bool
    def __init__(self, peer: _Optional[str] = ..., undo: _Optional[bool] = ..., single_copy: _Optional[bool] = ...) -> None: ...

class MachineStanding(_message.Message):
    __slots__ = ("subject", "reader")
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    subject: str
    reader: Reader
    def __init__(self, subject: _Optional[str] = ..., reader: _Optional[_Union[Reader, _Mapping]] = ...) -> None: ...

class SessionPrivacy(_message.Message):
    __slots__ = ("session", "privacy")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    PRIVACY_FIELD_NUMBER: _ClassVar[int]
    session: str
    privacy: Privacy
    def __init__(self, session: _Optional[str] = ..., privacy: _Optional[_Union[Privacy, _Mapping]] = ...) -> None: ...

class ReadRights(_message.Message):
    __slots__ = ("machines", "sessions")
    MACHINES_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    machines: _containers.RepeatedCompositeFieldContainer[MachineStanding]
    sessions: _containers.RepeatedCompositeFieldContainer[SessionPrivacy]
    def __init__(self, machines: _Optional[_Iterable[_Union[MachineStanding, _Mapping]]] = ..., sessions: _Optional[_Iterable[_Union[SessionPrivacy, _Mapping]]] = ...) -> None: ...

class CommunityNews(_message.Message):
    __slots__ = ("charters", "blocked", "revoked", "operator", "operator_known", "trusted_until_unix_s", "person", "rights")
    CHARTERS_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_FIELD_NUMBER: _ClassVar[int]
    REVOKED_FIELD_NUMBER: _ClassVar[int]
    OPERATOR_FIELD_NUMBER: _ClassVar[int]
    OPERATOR_KNOWN_FIELD_NUMBER: _ClassVar[int]
    TRUSTED_UNTIL_UNIX_S_FIELD_NUMBER: _ClassVar[int]
    PERSON_FIELD_NUMBER: _ClassVar[int]
    RIGHTS_FIELD_NUMBER: _ClassVar[int]
    charters: _containers.RepeatedScalarFieldContainer[bytes]
    blocked: _containers.RepeatedScalarFieldContainer[str]
    revoked: _containers.RepeatedScalarFieldContainer[str]
    operator: str
    operator_known: bool
    trusted_until_unix_s: int
    person: str
    rights: ReadRights
    def __init__(self, charters: _Optional[_Iterable[bytes]] = ..., blocked: _Optional[_Iterable[str]] = ..., revoked: _Optional[_Iterable[str]] = ..., operator: _Optional[str] = ..., operator_known: _Optional[bool] = ..., trusted_until_unix_s: _Optional[int] = ..., person: _Optional[str] = ..., rights: _Optional[_Union[ReadRights, _Mapping]] = ...) -> None: ...

class PublishCharter(_message.Message):
    __slots__ = ("charters",)
    CHARTERS_FIELD_NUMBER: _ClassVar[int]
    charters: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, charters: _Optional[_Iterable[bytes]] = ...) -> None: ...

class PublishVoteCharter(_message.Message):
    __slots__ = ("charters",)
    CHARTERS_FIELD_NUMBER: _ClassVar[int]
    charters: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, charters: _Optional[_Iterable[bytes]] = ...) -> None: ...

class PublishAuditCharter(_message.Message):
    __slots__ = ("charters",)
    CHARTERS_FIELD_NUMBER: _ClassVar[int]
    charters: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, charters: _Optional[_Iterable[bytes]] = ...) -> None: ...

class CharterPublished(_message.Message):
    __slots__ = ("version", "single_copy")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    version: int
    single_copy: bool
    def __init__(self, version: _Optional[int] = ..., single_copy: _Optional[bool] = ...) -> None: ...

class Certify(_message.Message):
    __slots__ = ("certificate",)
    CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    certificate: Signed
    def __init__(self, certificate: _Optional[_Union[Signed, _Mapping]] = ...) -> None: ...

class Certified(_message.Message):
    __slots__ = ("single_copy",)
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    single_copy: bool
    def __init__(self, single_copy: _Optional[bool] = ...) -> None: ...

class ListCertificates(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class CertificateInfo(_message.Message):
    __slots__ = ("operator", "subject", "serial", "until_unix_s", "valid")
    OPERATOR_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    SERIAL_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_S_FIELD_NUMBER: _ClassVar[int]
    VALID_FIELD_NUMBER: _ClassVar[int]
    operator: str
    subject: str
    serial: int
    until_unix_s: int
    valid: bool
    def __init__(self, operator: _Optional[str] = ..., subject: _Optional[str] = ..., serial: _Optional[int] = ..., until_unix_s: _Optional[int] = ..., valid: _Optional[bool] = ...) -> None: ...

class CertificateList(_message.Message):
    __slots__ = ("unix_s", "certificates")
    UNIX_S_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    unix_s: float
    certificates: _containers.RepeatedCompositeFieldContainer[CertificateInfo]
    def __init__(self, unix_s: _Optional[float] = ..., certificates: _Optional[_Iterable[_Union[CertificateInfo, _Mapping]]] = ...) -> None: ...

class Register(_message.Message):
    __slots__ = ("descriptor", "capabilities", "secret")
    DESCRIPTOR_FIELD_NUMBER: _ClassVar[int]
    CAPABILITIES_FIELD_NUMBER: _ClassVar[int]
    SECRET_FIELD_NUMBER: _ClassVar[int]
    descriptor: Descriptor
    capabilities: Capabilities
    secret: bytes
    def __init__(self, descriptor: _Optional[_Union[Descriptor, _Mapping]] = ..., capabilities: _Optional[_Union[Capabilities, _Mapping]] = ..., secret: _Optional[bytes] = ...) -> None: ...

class Registered(_message.Message):
    __slots__ = ("descriptor", "heartbeat_interval_s", "passes_weights")
    DESCRIPTOR_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_INTERVAL_S_FIELD_NUMBER: _ClassVar[int]
    PASSES_WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    descriptor: Descriptor
    heartbeat_interval_s: float
    passes_weights: bool
    def __init__(self, descriptor: _Optional[_Union[Descriptor, _Mapping]] = ..., heartbeat_interval_s: _Optional[float] = ..., passes_weights: _Optional[bool] = ...) -> None: ...

class Orchestrators(_message.Message):
    __slots__ = ("addresses", "continuation", "standbys")
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    CONTINUATION_FIELD_NUMBER: _ClassVar[int]
    STANDBYS_FIELD_NUMBER: _ClassVar[int]
    addresses: _containers.RepeatedScalarFieldContainer[str]
    continuation: _containers.RepeatedCompositeFieldContainer[Signed]
    standbys: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, addresses: _Optional[_Iterable[str]] = ..., continuation: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ..., standbys: _Optional[_Iterable[str]] = ...) -> None: ...

class Leave(_message.Message):
    __slots__ = ("reason",)
    REASON_FIELD_NUMBER: _ClassVar[int]
    reason: str
    def __init__(self, reason: _Optional[str] = ...) -> None: ...

class Progress(_message.Message):
    __slots__ = ("session", "epoch", "tasks_done", "task_age_s", "task_usual_s", "owner", "reserved_bytes")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    TASKS_DONE_FIELD_NUMBER: _ClassVar[int]
    TASK_AGE_S_FIELD_NUMBER: _ClassVar[int]
    TASK_USUAL_S_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    RESERVED_BYTES_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    tasks_done: int
    task_age_s: float
    task_usual_s: float
    owner: str
    reserved_bytes: int
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., tasks_done: _Optional[int] = ..., task_age_s: _Optional[float] = ..., task_usual_s: _Optional[float] = ..., owner: _Optional[str] = ..., reserved_bytes: _Optional[int] = ...) -> None: ...

class ServingState(_message.Message):
    __slots__ = ("serving", "state", "progress", "reason", "serving_class", "tokens_per_s", "open", "waiting", "slots", "reserved_bytes", "name", "context", "spare_bytes", "base", "preemptible", "prefill_per_s", "prefill_tokens", "mean_prompt_tokens", "mean_completion_tokens", "gpu", "reason_code")
    SERVING_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    SERVING_CLASS_FIELD_NUMBER: _ClassVar[int]
    TOKENS_PER_S_FIELD_NUMBER: _ClassVar[int]
    OPEN_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    RESERVED_BYTES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    SPARE_BYTES_FIELD_NUMBER: _ClassVar[int]
    BASE_FIELD_NUMBER: _ClassVar[int]
    PREEMPTIBLE_FIELD_NUMBER: _ClassVar[int]
    PREFILL_PER_S_FIELD_NUMBER: _ClassVar[int]
    PREFILL_TOKENS_FIELD_NUMBER: _ClassVar[int]
    MEAN_PROMPT_TOKENS_FIELD_NUMBER: _ClassVar[int]
    MEAN_COMPLETION_TOKENS_FIELD_NUMBER: _ClassVar[int]
    GPU_FIELD_NUMBER: _ClassVar[int]
    REASON_CODE_FIELD_NUMBER: _ClassVar[int]
    serving: str
    state: str
    progress: float
    reason: str
    serving_class: str
    tokens_per_s: float
    open: int
    waiting: int
    slots: int
    reserved_bytes: int
    name: str
    context: int
    spare_bytes: int
    base: str
    preemptible: bool
    prefill_per_s: float
    prefill_tokens: int
    mean_prompt_tokens: int
    mean_completion_tokens: int
    gpu: GpuState
    reason_code: str
    def __init__(self, serving: _Optional[str] = ..., state: _Optional[str] = ..., progress: _Optional[float] = ..., reason: _Optional[str] = ..., serving_class: _Optional[str] = ..., tokens_per_s: _Optional[float] = ..., open: _Optional[int] = ..., waiting: _Optional[int] = ..., slots: _Optional[int] = ..., reserved_bytes: _Optional[int] = ..., name: _Optional[str] = ..., context: _Optional[int] = ..., spare_bytes: _Optional[int] = ..., base: _Optional[str] = ..., preemptible: _Optional[bool] = ..., prefill_per_s: _Optional[float] = ..., prefill_tokens: _Optional[int] = ..., mean_prompt_tokens: _Optional[int] = ..., mean_completion_tokens: _Optional[int] = ..., gpu: _Optional[_Union[GpuState, _Mapping]] = ..., reason_code: _Optional[str] = ...) -> None: ...

class GpuState(_message.Message):
    __slots__ = ("status", "serving_class", "tokens_per_s", "prefill_per_s", "speedup", "exclusive", "faulty", "preparing")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    SERVING_CLASS_FIELD_NUMBER: _ClassVar[int]
    TOKENS_PER_S_FIELD_NUMBER: _ClassVar[int]
    PREFILL_PER_S_FIELD_NUMBER: _ClassVar[int]
    SPEEDUP_FIELD_NUMBER: _ClassVar[int]
    EXCLUSIVE_FIELD_NUMBER: _ClassVar[int]
    FAULTY_FIELD_NUMBER: _ClassVar[int]
    PREPARING_FIELD_NUMBER: _ClassVar[int]
    status: str
    serving_class: str
    tokens_per_s: float
    prefill_per_s: float
    speedup: float
    exclusive: bool
    faulty: bool
    preparing: bool
    def __init__(self, status: _Optional[str] = ..., serving_class: _Optional[str] = ..., tokens_per_s: _Optional[float] = ..., prefill_per_s: _Optional[float] = ..., speedup: _Optional[float] = ..., exclusive: _Optional[bool] = ..., faulty: _Optional[bool] = ..., preparing: _Optional[bool] = ...) -> None: ...

class PackedWeights(_message.Message):
    __slots__ = ("user", "network", "size_bytes", "digest")
    USER_FIELD_NUMBER: _ClassVar[int]
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    user: str
    network: str
    size_bytes: int
    digest: str
    def __init__(self, user: _Optional[str] = ..., network: _Optional[str] = ..., size_bytes: _Optional[int] = ..., digest: _Optional[str] = ...) -> None: ...

class MemoryGrant(_message.Message):
    __slots__ = ("name", "priority", "least_bytes", "shared_bytes", "cache_bytes")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    LEAST_BYTES_FIELD_NUMBER: _ClassVar[int]
    SHARED_BYTES_FIELD_NUMBER: _ClassVar[int]
    CACHE_BYTES_FIELD_NUMBER: _ClassVar[int]
    name: str
    priority: str
    least_bytes: int
    shared_bytes: int
    cache_bytes: int
    def __init__(self, name: _Optional[str] = ..., priority: _Optional[str] = ..., least_bytes: _Optional[int] = ..., shared_bytes: _Optional[int] = ..., cache_bytes: _Optional[int] = ...) -> None: ...

class LineSpeed(_message.Message):
    __slots__ = ("peer", "round_trip_s", "bytes_per_s", "saturated")
    PEER_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_S_FIELD_NUMBER: _ClassVar[int]
    BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    SATURATED_FIELD_NUMBER: _ClassVar[int]
    peer: str
    round_trip_s: float
    bytes_per_s: float
    saturated: bool
    def __init__(self, peer: _Optional[str] = ..., round_trip_s: _Optional[float] = ..., bytes_per_s: _Optional[float] = ..., saturated: _Optional[bool] = ...) -> None: ...

class WorkerRestart(_message.Message):
    __slots__ = ("number", "session", "reason")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    number: int
    session: str
    reason: str
    def __init__(self, number: _Optional[int] = ..., session: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class Inventory(_message.Message):
    __slots__ = ("sessions", "objects")
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    sessions: _containers.RepeatedScalarFieldContainer[str]
    objects: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, sessions: _Optional[_Iterable[str]] = ..., objects: _Optional[_Iterable[str]] = ...) -> None: ...

class EndedSession(_message.Message):
    __slots__ = ("session", "last")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    session: str
    last: int
    def __init__(self, session: _Optional[str] = ..., last: _Optional[int] = ...) -> None: ...

class Unneeded(_message.Message):
    __slots__ = ("ended", "dormant", "objects")
    ENDED_FIELD_NUMBER: _ClassVar[int]
    DORMANT_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    ended: _containers.RepeatedCompositeFieldContainer[EndedSession]
    dormant: _containers.RepeatedScalarFieldContainer[str]
    objects: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, ended: _Optional[_Iterable[_Union[EndedSession, _Mapping]]] = ..., dormant: _Optional[_Iterable[str]] = ..., objects: _Optional[_Iterable[str]] = ...) -> None: ...

class Heartbeat(_message.Message):
    __slots__ = ("sequence", "memory_free_bytes", "progress", "leaving", "unreachable", "reasons", "stopped", "servings", "lines", "paused", "continuation", "restart", "inventory", "home_problem", "packed", "budget", "disk", "exiting")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    MEMORY_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    LEAVING_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_FIELD_NUMBER: _ClassVar[int]
    REASONS_FIELD_NUMBER: _ClassVar[int]
    STOPPED_FIELD_NUMBER: _ClassVar[int]
    SERVINGS_FIELD_NUMBER: _ClassVar[int]
    LINES_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    CONTINUATION_FIELD_NUMBER: _ClassVar[int]
    RESTART_FIELD_NUMBER: _ClassVar[int]
    INVENTORY_FIELD_NUMBER: _ClassVar[int]
    HOME_PROBLEM_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    BUDGET_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    EXITING_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    memory_free_bytes: int
    progress: _containers.RepeatedCompositeFieldContainer[Progress]
    leaving: bool
    unreachable: _containers.RepeatedScalarFieldContainer[str]
    reasons: _containers.RepeatedScalarFieldContainer[str]
    stopped: bool
    servings: _containers.RepeatedCompositeFieldContainer[ServingState]
    lines: _containers.RepeatedCompositeFieldContainer[LineSpeed]
    paused: bool
    continuation: _containers.RepeatedCompositeFieldContainer[Signed]
    restart: _containers.RepeatedCompositeFieldContainer[WorkerRestart]
    inventory: _containers.RepeatedCompositeFieldContainer[Inventory]
    home_problem: str
    packed: _containers.RepeatedCompositeFieldContainer[PackedWeights]
    budget: _containers.RepeatedCompositeFieldContainer[MemoryGrant]
    disk: DiskSpace
    exiting: bool
    def __init__(self, sequence: _Optional[int] = ..., memory_free_bytes: _Optional[int] = ..., progress: _Optional[_Iterable[_Union[Progress, _Mapping]]] = ..., leaving: _Optional[bool] = ..., unreachable: _Optional[_Iterable[str]] = ..., reasons: _Optional[_Iterable[str]] = ..., stopped: _Optional[bool] = ..., servings: _Optional[_Iterable[_Union[ServingState, _Mapping]]] = ..., lines: _Optional[_Iterable[_Union[LineSpeed, _Mapping]]] = ..., paused: _Optional[bool] = ..., continuation: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ..., restart: _Optional[_Iterable[_Union[WorkerRestart, _Mapping]]] = ..., inventory: _Optional[_Iterable[_Union[Inventory, _Mapping]]] = ..., home_problem: _Optional[str] = ..., packed: _Optional[_Iterable[_Union[PackedWeights, _Mapping]]] = ..., budget: _Optional[_Iterable[_Union[MemoryGrant, _Mapping]]] = ..., disk: _Optional[_Union[DiskSpace, _Mapping]] = ..., exiting: _Optional[bool] = ...) -> None: ...

class NewAddresses(_message.Message):
    __slots__ = ("peer", "addresses")
    PEER_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    peer: str
    addresses: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, peer: _Optional[str] = ..., addresses: _Optional[_Iterable[str]] = ...) -> None: ...

class CannotReach(_message.Message):
    __slots__ = ("peer", "reason")
    PEER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    peer: str
    reason: str
    def __init__(self, peer: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class RowsRef(_message.Message):
    __slots__ = ("dataset", "split", "context", "rows", "columns", "token")
    DATASET_FIELD_NUMBER: _ClassVar[int]
    SPLIT_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    dataset: str
    split: str
    context: int
    rows: _containers.RepeatedScalarFieldContainer[int]
    columns: _containers.RepeatedScalarFieldContainer[str]
    token: str
    def __init__(self, dataset: _Optional[str] = ..., split: _Optional[str] = ..., context: _Optional[int] = ..., rows: _Optional[_Iterable[int]] = ..., columns: _Optional[_Iterable[str]] = ..., token: _Optional[str] = ...) -> None: ...

class StateRef(_message.Message):
    __slots__ = ("vnode", "sha256", "size_bytes", "token", "holder")
    VNODE_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    vnode: str
    sha256: str
    size_bytes: int
    token: str
    holder: _containers.RepeatedCompositeFieldContainer[Neighbour]
    def __init__(self, vnode: _Optional[str] = ..., sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., token: _Optional[str] = ..., holder: _Optional[_Iterable[_Union[Neighbour, _Mapping]]] = ...) -> None: ...

class Location(_message.Message):
    __slots__ = ("vnode", "peer", "worker")
    VNODE_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    WORKER_FIELD_NUMBER: _ClassVar[int]
    vnode: str
    peer: str
    worker: int
    def __init__(self, vnode: _Optional[str] = ..., peer: _Optional[str] = ..., worker: _Optional[int] = ...) -> None: ...

class Neighbour(_message.Message):
    __slots__ = ("peer", "incarnation", "addresses")
    PEER_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    peer: str
    incarnation: Incarnation
    addresses: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, peer: _Optional[str] = ..., incarnation: _Optional[_Union[Incarnation, _Mapping]] = ..., addresses: _Optional[_Iterable[str]] = ...) -> None: ...

class Tickets(_message.Message):
    __slots__ = ("session", "epoch", "owner", "instance", "network", "definition", "record", "placement", "neighbours", "window", "base_step", "states", "serving", "trained", "results", "rows", "time_to_live_s", "top_k", "authority", "receipts", "twins", "held_back", "compared", "batched", "contributed", "shelf_token", "model_name", "numeric_class", "preemptible")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_FIELD_NUMBER: _ClassVar[int]
    NEIGHBOURS_FIELD_NUMBER: _ClassVar[int]
    WINDOW_FIELD_NUMBER: _ClassVar[int]
    BASE_STEP_FIELD_NUMBER: _ClassVar[int]
    STATES_FIELD_NUMBER: _ClassVar[int]
    SERVING_FIELD_NUMBER: _ClassVar[int]
    TRAINED_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    TIME_TO_LIVE_S_FIELD_NUMBER: _ClassVar[int]
    TOP_K_FIELD_NUMBER: _ClassVar[int]
    AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    RECEIPTS_FIELD_NUMBER: _ClassVar[int]
    TWINS_FIELD_NUMBER: _ClassVar[int]
    HELD_BACK_FIELD_NUMBER: _ClassVar[int]
    COMPARED_FIELD_NUMBER: _ClassVar[int]
    BATCHED_FIELD_NUMBER: _ClassVar[int]
    CONTRIBUTED_FIELD_NUMBER: _ClassVar[int]
    SHELF_TOKEN_FIELD_NUMBER: _ClassVar[int]
    MODEL_NAME_FIELD_NUMBER: _ClassVar[int]
    NUMERIC_CLASS_FIELD_NUMBER: _ClassVar[int]
    PREEMPTIBLE_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    owner: str
    instance: int
    network: str
    definition: bytes
    record: bytes
    placement: _containers.RepeatedCompositeFieldContainer[Location]
    neighbours: _containers.RepeatedCompositeFieldContainer[Neighbour]
    window: int
    base_step: int
    states: _containers.RepeatedCompositeFieldContainer[StateRef]
    serving: bool
    trained: str
    results: _containers.RepeatedCompositeFieldContainer[OutputRef]
    rows: int
    time_to_live_s: float
    top_k: int
    authority: _containers.RepeatedCompositeFieldContainer[Signed]
    receipts: bool
    twins: _containers.RepeatedCompositeFieldContainer[Twin]
    held_back: bool
    compared: bool
    batched: bool
    contributed: bool
    shelf_token: str
    model_name: str
    numeric_class: str
    preemptible: bool
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., owner: _Optional[str] = ..., instance: _Optional[int] = ..., network: _Optional[str] = ..., definition: _Optional[bytes] = ..., record: _Optional[bytes] = ..., placement: _Optional[_Iterable[_Union[Location, _Mapping]]] = ..., neighbours: _Optional[_Iterable[_Union[Neighbour, _Mapping]]] = ..., window: _Optional[int] = ..., base_step: _Optional[int] = ..., states: _Optional[_Iterable[_Union[StateRef, _Mapping]]] = ..., serving: _Optional[bool] = ..., trained: _Optional[str] = ..., results: _Optional[_Iterable[_Union[OutputRef, _Mapping]]] = ..., rows: _Optional[int] = ..., time_to_live_s: _Optional[float] = ..., top_k: _Optional[int] = ..., authority: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ..., receipts: _Optional[bool] = ..., twins: _Optional[_Iterable[_Union[Twin, _Mapping]]] = ..., held_back: _Optional[bool] = ..., compared: _Optional[bool] = ..., batched: _Optional[bool] = ..., contributed: _Optional[bool] = ..., shelf_token: _Optional[str] = ..., model_name: _Optional[str] = ..., numeric_class: _Optional[str] = ..., preemptible: _Optional[bool] = ...) -> None: ...

class OutputRef(_message.Message):
    __slots__ = ("vnode", "slot", "last_position")
    VNODE_FIELD_NUMBER: _ClassVar[int]
    SLOT_FIELD_NUMBER: _ClassVar[int]
    LAST_POSITION_FIELD_NUMBER: _ClassVar[int]
    vnode: str
    slot: int
    last_position: bool
    def __init__(self, vnode: _Optional[str] = ..., slot: _Optional[int] = ..., last_position: _Optional[bool] = ...) -> None: ...

class Withdraw(_message.Message):
    __slots__ = ("session", "epoch", "before", "forget_snapshots", "authority")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    FORGET_SNAPSHOTS_FIELD_NUMBER: _ClassVar[int]
    AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    before: int
    forget_snapshots: bool
    authority: _containers.RepeatedCompositeFieldContainer[Signed]
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., before: _Optional[int] = ..., forget_snapshots: _Optional[bool] = ..., authority: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ...) -> None: ...

class ModelPart(_message.Message):
    __slots__ = ("host", "vnodes")
    HOST_FIELD_NUMBER: _ClassVar[int]
    VNODES_FIELD_NUMBER: _ClassVar[int]
    host: Neighbour
    vnodes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, host: _Optional[_Union[Neighbour, _Mapping]] = ..., vnodes: _Optional[_Iterable[str]] = ...) -> None: ...

class ServeModel(_message.Message):
    __slots__ = ("serving", "token", "definition", "rewrites", "session", "states", "precision", "time_to_live_s", "vocabulary", "name", "parts", "positions", "context", "threads", "tokenizer", "preemptible", "pipeline", "audits", "current", "gpu")
    SERVING_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    REWRITES_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    STATES_FIELD_NUMBER: _ClassVar[int]
    PRECISION_FIELD_NUMBER: _ClassVar[int]
    TIME_TO_LIVE_S_FIELD_NUMBER: _ClassVar[int]
    VOCABULARY_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    POSITIONS_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    THREADS_FIELD_NUMBER: _ClassVar[int]
    TOKENIZER_FIELD_NUMBER: _ClassVar[int]
    PREEMPTIBLE_FIELD_NUMBER: _ClassVar[int]
    PIPELINE_FIELD_NUMBER: _ClassVar[int]
    AUDITS_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    GPU_FIELD_NUMBER: _ClassVar[int]
    serving: str
    token: str
    definition: bytes
    rewrites: _containers.RepeatedScalarFieldContainer[str]
    session: str
    states: _containers.RepeatedCompositeFieldContainer[StateRef]
    precision: str
    time_to_live_s: float
    vocabulary: int
    name: str
    parts: _containers.RepeatedCompositeFieldContainer[ModelPart]
    positions: int
    context: int
    threads: int
    tokenizer: str
    preemptible: bool
    pipeline: bytes
    audits: str
    current: bool
    gpu: bool
    def __init__(self, serving: _Optional[str] = ..., token: _Optional[str] = ..., definition: _Optional[bytes] = ..., rewrites: _Optional[_Iterable[str]] = ..., session: _Optional[str] = ..., states: _Optional[_Iterable[_Union[StateRef, _Mapping]]] = ..., precision: _Optional[str] = ..., time_to_live_s: _Optional[float] = ..., vocabulary: _Optional[int] = ..., name: _Optional[str] = ..., parts: _Optional[_Iterable[_Union[ModelPart, _Mapping]]] = ..., positions: _Optional[int] = ..., context: _Optional[int] = ..., threads: _Optional[int] = ..., tokenizer: _Optional[str] = ..., preemptible: _Optional[bool] = ..., pipeline: _Optional[bytes] = ..., audits: _Optional[str] = ..., current: _Optional[bool] = ..., gpu: _Optional[bool] = ...) -> None: ...

class EndServing(_message.Message):
    __slots__ = ("serving",)
    SERVING_FIELD_NUMBER: _ClassVar[int]
    serving: str
    def __init__(self, serving: _Optional[str] = ...) -> None: ...

class OpenMicrobatch(_message.Message):
    __slots__ = ("session", "epoch", "instance", "step", "microbatch", "rows", "valid_targets", "inline", "done_step", "accepted_silently")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    VALID_TARGETS_FIELD_NUMBER: _ClassVar[int]
    INLINE_FIELD_NUMBER: _ClassVar[int]
    DONE_STEP_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_SILENTLY_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    instance: int
    step: int
    microbatch: int
    rows: _containers.RepeatedCompositeFieldContainer[RowsRef]
    valid_targets: _containers.RepeatedCompositeFieldContainer[CostTargets]
    inline: _containers.RepeatedCompositeFieldContainer[InlineTensor]
    done_step: int
    accepted_silently: bool
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., microbatch: _Optional[int] = ..., rows: _Optional[_Iterable[_Union[RowsRef, _Mapping]]] = ..., valid_targets: _Optional[_Iterable[_Union[CostTargets, _Mapping]]] = ..., inline: _Optional[_Iterable[_Union[InlineTensor, _Mapping]]] = ..., done_step: _Optional[int] = ..., accepted_silently: _Optional[bool] = ...) -> None: ...

class CostTargets(_message.Message):
    __slots__ = ("vnode", "count")
    VNODE_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    vnode: str
    count: int
    def __init__(self, vnode: _Optional[str] = ..., count: _Optional[int] = ...) -> None: ...

class InlineTensor(_message.Message):
    __slots__ = ("column", "shape", "dtype", "data")
    COLUMN_FIELD_NUMBER: _ClassVar[int]
    SHAPE_FIELD_NUMBER: _ClassVar[int]
    DTYPE_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    column: str
    shape: _containers.RepeatedScalarFieldContainer[int]
    dtype: str
    data: bytes
    def __init__(self, column: _Optional[str] = ..., shape: _Optional[_Iterable[int]] = ..., dtype: _Optional[str] = ..., data: _Optional[bytes] = ...) -> None: ...

class StepClose(_message.Message):
    __slots__ = ("session", "epoch", "instance", "step", "grad_scale")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    GRAD_SCALE_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    instance: int
    step: int
    grad_scale: float
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., grad_scale: _Optional[float] = ...) -> None: ...

class SnapshotAt(_message.Message):
    __slots__ = ("session", "epoch", "step", "token", "guard")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    GUARD_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    step: int
    token: str
    guard: _containers.RepeatedCompositeFieldContainer[Neighbour]
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., step: _Optional[int] = ..., token: _Optional[str] = ..., guard: _Optional[_Iterable[_Union[Neighbour, _Mapping]]] = ...) -> None: ...

class Guard(_message.Message):
    __slots__ = ("session", "epoch", "token", "authority")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    token: str
    authority: _containers.RepeatedCompositeFieldContainer[Signed]
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., token: _Optional[str] = ..., authority: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ...) -> None: ...

class Drain(_message.Message):
    __slots__ = ("on",)
    ON_FIELD_NUMBER: _ClassVar[int]
    on: bool
    def __init__(self, on: _Optional[bool] = ...) -> None: ...

class MoveRefused(_message.Message):
    __slots__ = ("session", "reason")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    session: str
    reason: str
    def __init__(self, session: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class HomeCopied(_message.Message):
    __slots__ = ("hostname", "addresses")
    HOSTNAME_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    hostname: str
    addresses: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, hostname: _Optional[str] = ..., addresses: _Optional[_Iterable[str]] = ...) -> None: ...

class Marked(_message.Message):
    __slots__ = ("session", "epoch", "step", "keep")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    step: int
    keep: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., step: _Optional[int] = ..., keep: _Optional[_Iterable[str]] = ...) -> None: ...

class Committed(_message.Message):
    __slots__ = ("session", "epoch", "step", "manifest")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MANIFEST_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    step: int
    manifest: str
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., step: _Optional[int] = ..., manifest: _Optional[str] = ...) -> None: ...

class Abandoned(_message.Message):
    __slots__ = ("session", "epoch", "step")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    step: int
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., step: _Optional[int] = ...) -> None: ...

class Adopt(_message.Message):
    __slots__ = ("session", "epoch", "owner", "acquire", "token", "authority", "batched", "shelf_token")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    ACQUIRE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    BATCHED_FIELD_NUMBER: _ClassVar[int]
    SHELF_TOKEN_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    owner: str
    acquire: bytes
    token: str
    authority: _containers.RepeatedCompositeFieldContainer[Signed]
    batched: bool
    shelf_token: str
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., owner: _Optional[str] = ..., acquire: _Optional[bytes] = ..., token: _Optional[str] = ..., authority: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ..., batched: _Optional[bool] = ..., shelf_token: _Optional[str] = ...) -> None: ...

class TicketAnswer(_message.Message):
    __slots__ = ("session", "epoch", "instance", "accepted", "reason", "missing_bytes", "reason_code")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MISSING_BYTES_FIELD_NUMBER: _ClassVar[int]
    REASON_CODE_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    instance: int
    accepted: bool
    reason: str
    missing_bytes: int
    reason_code: str
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., instance: _Optional[int] = ..., accepted: _Optional[bool] = ..., reason: _Optional[str] = ..., missing_bytes: _Optional[int] = ..., reason_code: _Optional[str] = ...) -> None: ...

class Withdrawn(_message.Message):
    __slots__ = ("session", "epoch", "before")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    before: int
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., before: _Optional[int] = ...) -> None: ...

class TaskAnswer(_message.Message):
    __slots__ = ("session", "instance", "step", "microbatch", "accepted", "reason")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    step: int
    microbatch: int
    accepted: bool
    reason: str
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., microbatch: _Optional[int] = ..., accepted: _Optional[bool] = ..., reason: _Optional[str] = ...) -> None: ...

class StaleEpoch(_message.Message):
    __slots__ = ("session", "current", "owner")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    session: str
    current: int
    owner: str
    def __init__(self, session: _Optional[str] = ..., current: _Optional[int] = ..., owner: _Optional[str] = ...) -> None: ...

class MetricValue(_message.Message):
    __slots__ = ("name", "value")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    name: str
    value: float
    def __init__(self, name: _Optional[str] = ..., value: _Optional[float] = ...) -> None: ...

class Done(_message.Message):
    __slots__ = ("session", "instance", "segment", "step", "microbatch", "forward_s", "backward_s", "squares")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    SEGMENT_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    FORWARD_S_FIELD_NUMBER: _ClassVar[int]
    BACKWARD_S_FIELD_NUMBER: _ClassVar[int]
    SQUARES_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    segment: int
    step: int
    microbatch: int
    forward_s: float
    backward_s: float
    squares: _containers.RepeatedCompositeFieldContainer[MetricValue]
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., segment: _Optional[int] = ..., step: _Optional[int] = ..., microbatch: _Optional[int] = ..., forward_s: _Optional[float] = ..., backward_s: _Optional[float] = ..., squares: _Optional[_Iterable[_Union[MetricValue, _Mapping]]] = ...) -> None: ...

class Loss(_message.Message):
    __slots__ = ("session", "instance", "vnode", "step", "microbatch", "loss", "correct")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    VNODE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    LOSS_FIELD_NUMBER: _ClassVar[int]
    CORRECT_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    vnode: str
    step: int
    microbatch: int
    loss: float
    correct: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., vnode: _Optional[str] = ..., step: _Optional[int] = ..., microbatch: _Optional[int] = ..., loss: _Optional[float] = ..., correct: _Optional[_Iterable[int]] = ...) -> None: ...

class StepSummary(_message.Message):
    __slots__ = ("vnode", "grad_sq", "finite")
    VNODE_FIELD_NUMBER: _ClassVar[int]
    GRAD_SQ_FIELD_NUMBER: _ClassVar[int]
    FINITE_FIELD_NUMBER: _ClassVar[int]
    vnode: str
    grad_sq: float
    finite: bool
    def __init__(self, vnode: _Optional[str] = ..., grad_sq: _Optional[float] = ..., finite: _Optional[bool] = ...) -> None: ...

class StepSummaries(_message.Message):
    __slots__ = ("session", "instance", "step", "summaries")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    SUMMARIES_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    step: int
    summaries: _containers.RepeatedCompositeFieldContainer[StepSummary]
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., summaries: _Optional[_Iterable[_Union[StepSummary, _Mapping]]] = ...) -> None: ...

class Updated(_message.Message):
    __slots__ = ("session", "instance", "step", "vnodes", "not_finite", "update_s", "metrics")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    VNODES_FIELD_NUMBER: _ClassVar[int]
    NOT_FINITE_FIELD_NUMBER: _ClassVar[int]
    UPDATE_S_FIELD_NUMBER: _ClassVar[int]
    METRICS_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    step: int
    vnodes: _containers.RepeatedScalarFieldContainer[str]
    not_finite: _containers.RepeatedScalarFieldContainer[str]
    update_s: float
    metrics: _containers.RepeatedCompositeFieldContainer[MetricValue]
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., vnodes: _Optional[_Iterable[str]] = ..., not_finite: _Optional[_Iterable[str]] = ..., update_s: _Optional[float] = ..., metrics: _Optional[_Iterable[_Union[MetricValue, _Mapping]]] = ...) -> None: ...

class ReportBatch(_message.Message):
    __slots__ = ("session", "instance", "losses", "done", "summaries", "updated")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    LOSSES_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    SUMMARIES_FIELD_NUMBER: _ClassVar[int]
    UPDATED_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    losses: _containers.RepeatedCompositeFieldContainer[Loss]
    done: _containers.RepeatedCompositeFieldContainer[Done]
    summaries: _containers.RepeatedCompositeFieldContainer[StepSummaries]
    updated: _containers.RepeatedCompositeFieldContainer[Updated]
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., losses: _Optional[_Iterable[_Union[Loss, _Mapping]]] = ..., done: _Optional[_Iterable[_Union[Done, _Mapping]]] = ..., summaries: _Optional[_Iterable[_Union[StepSummaries, _Mapping]]] = ..., updated: _Optional[_Iterable[_Union[Updated, _Mapping]]] = ...) -> None: ...

class SnapshotAnswer(_message.Message):
    __slots__ = ("session", "epoch", "step", "accepted", "reason")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    step: int
    accepted: bool
    reason: str
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., step: _Optional[int] = ..., accepted: _Optional[bool] = ..., reason: _Optional[str] = ...) -> None: ...

class Stored(_message.Message):
    __slots__ = ("session", "instance", "step", "vnode", "sha256", "size_bytes", "statement")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    VNODE_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    STATEMENT_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    step: int
    vnode: str
    sha256: str
    size_bytes: int
    statement: _containers.RepeatedCompositeFieldContainer[Signed]
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., vnode: _Optional[str] = ..., sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ..., statement: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ...) -> None: ...

class SnapshotFailed(_message.Message):
    __slots__ = ("session", "instance", "step", "reason")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    step: int
    reason: str
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., reason: _Optional[str] = ...) -> None: ...

class TaskFailed(_message.Message):
    __slots__ = ("session", "instance", "vnode", "step", "microbatch", "cause", "reason")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    VNODE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    vnode: str
    step: int
    microbatch: int
    cause: str
    reason: str
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., vnode: _Optional[str] = ..., step: _Optional[int] = ..., microbatch: _Optional[int] = ..., cause: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class Loaded(_message.Message):
    __slots__ = ("session", "instance", "vnodes", "local")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    VNODES_FIELD_NUMBER: _ClassVar[int]
    LOCAL_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    vnodes: _containers.RepeatedScalarFieldContainer[str]
    local: int
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., vnodes: _Optional[_Iterable[str]] = ..., local: _Optional[int] = ...) -> None: ...

class Adopted(_message.Message):
    __slots__ = ("session", "epoch", "instance", "versions", "open_microbatches", "snapshot_at", "kept_from", "scales")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    OPEN_MICROBATCHES_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_AT_FIELD_NUMBER: _ClassVar[int]
    KEPT_FROM_FIELD_NUMBER: _ClassVar[int]
    SCALES_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    instance: int
    versions: _containers.RepeatedCompositeFieldContainer[VNodeVersion]
    open_microbatches: _containers.RepeatedCompositeFieldContainer[StepMicrobatch]
    snapshot_at: int
    kept_from: int
    scales: _containers.RepeatedCompositeFieldContainer[StepScale]
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., instance: _Optional[int] = ..., versions: _Optional[_Iterable[_Union[VNodeVersion, _Mapping]]] = ..., open_microbatches: _Optional[_Iterable[_Union[StepMicrobatch, _Mapping]]] = ..., snapshot_at: _Optional[int] = ..., kept_from: _Optional[int] = ..., scales: _Optional[_Iterable[_Union[StepScale, _Mapping]]] = ...) -> None: ...

class TensorFrame(_message.Message):
    __slots__ = ("session", "edge", "direction", "step", "microbatch", "source_instance", "target_instance", "target_incarnation", "tensor")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EDGE_FIELD_NUMBER: _ClassVar[int]
    DIRECTION_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    SOURCE_INSTANCE_FIELD_NUMBER: _ClassVar[int]
    TARGET_INSTANCE_FIELD_NUMBER: _ClassVar[int]
    TARGET_INCARNATION_FIELD_NUMBER: _ClassVar[int]
    TENSOR_FIELD_NUMBER: _ClassVar[int]
    session: str
    edge: int
    direction: Direction
    step: int
    microbatch: int
    source_instance: int
    target_instance: int
    target_incarnation: Incarnation
    tensor: Tensor
    def __init__(self, session: _Optional[str] = ..., edge: _Optional[int] = ..., direction: _Optional[_Union[Direction, str]] = ..., step: _Optional[int] = ..., microbatch: _Optional[int] = ..., source_instance: _Optional[int] = ..., target_instance: _Optional[int] = ..., target_incarnation: _Optional[_Union[Incarnation, _Mapping]] = ..., tensor: _Optional[_Union[Tensor, _Mapping]] = ...) -> None: ...

class FrameAck(_message.Message):
    __slots__ = ("session", "edge", "direction", "step", "microbatch", "source_instance", "target_instance", "status", "reason")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EDGE_FIELD_NUMBER: _ClassVar[int]
    DIRECTION_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    SOURCE_INSTANCE_FIELD_NUMBER: _ClassVar[int]
    TARGET_INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    session: str
    edge: int
    direction: Direction
    step: int
    microbatch: int
    source_instance: int
    target_instance: int
    status: FrameStatus
    reason: str
    def __init__(self, session: _Optional[str] = ..., edge: _Optional[int] = ..., direction: _Optional[_Union[Direction, str]] = ..., step: _Optional[int] = ..., microbatch: _Optional[int] = ..., source_instance: _Optional[int] = ..., target_instance: _Optional[int] = ..., status: _Optional[_Union[FrameStatus, str]] = ..., reason: _Optional[str] = ...) -> None: ...

class PartData(_message.Message):
    __slots__ = ("serving", "part", "data")
    SERVING_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    serving: str
    part: int
    data: bytes
    def __init__(self, serving: _Optional[str] = ..., part: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class Refusal(_message.Message):
    __slots__ = ("kind", "reason", "reason_code")
    KIND_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REASON_CODE_FIELD_NUMBER: _ClassVar[int]
    kind: str
    reason: str
    reason_code: str
    def __init__(self, kind: _Optional[str] = ..., reason: _Optional[str] = ..., reason_code: _Optional[str] = ...) -> None: ...

class CreateNetwork(_message.Message):
    __slots__ = ("definition",)
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    definition: bytes
    def __init__(self, definition: _Optional[bytes] = ...) -> None: ...

class NetworkCreated(_message.Message):
    __slots__ = ("network",)
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    network: str
    def __init__(self, network: _Optional[str] = ...) -> None: ...

class ListNetworks(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class NetworkInfo(_message.Message):
    __slots__ = ("network", "name", "parameters", "vnodes")
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    VNODES_FIELD_NUMBER: _ClassVar[int]
    network: str
    name: str
    parameters: int
    vnodes: int
    def __init__(self, network: _Optional[str] = ..., name: _Optional[str] = ..., parameters: _Optional[int] = ..., vnodes: _Optional[int] = ...) -> None: ...

class NetworkList(_message.Message):
    __slots__ = ("networks",)
    NETWORKS_FIELD_NUMBER: _ClassVar[int]
    networks: _containers.RepeatedCompositeFieldContainer[NetworkInfo]
    def __init__(self, networks: _Optional[_Iterable[_Union[NetworkInfo, _Mapping]]] = ...) -> None: ...

class GetNetwork(_message.Message):
    __slots__ = ("network",)
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    network: str
    def __init__(self, network: _Optional[str] = ...) -> None: ...

class NetworkDefinition(_message.Message):
    __slots__ = ("network", "definition")
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    network: str
    definition: bytes
    def __init__(self, network: _Optional[str] = ..., definition: _Optional[bytes] = ...) -> None: ...

class CreateSession(_message.Message):
    __slots__ = ("network", "dataset", "recipe", "nonce", "init_from", "name")
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    DATASET_FIELD_NUMBER: _ClassVar[int]
    RECIPE_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    INIT_FROM_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    network: str
    dataset: str
    recipe: bytes
    nonce: str
    init_from: str
    name: str
    def __init__(self, network: _Optional[str] = ..., dataset: _Optional[str] = ..., recipe: _Optional[bytes] = ..., nonce: _Optional[str] = ..., init_from: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class SessionCreated(_message.Message):
    __slots__ = ("session",)
    SESSION_FIELD_NUMBER: _ClassVar[int]
    session: str
    def __init__(self, session: _Optional[str] = ...) -> None: ...

class SessionQuery(_message.Message):
    __slots__ = ("session", "reader")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    session: str
    reader: Reader
    def __init__(self, session: _Optional[str] = ..., reader: _Optional[_Union[Reader, _Mapping]] = ...) -> None: ...

class SegmentTime(_message.Message):
    __slots__ = ("segment", "peer", "forward_s", "backward_s", "microbatches")
    SEGMENT_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    FORWARD_S_FIELD_NUMBER: _ClassVar[int]
    BACKWARD_S_FIELD_NUMBER: _ClassVar[int]
    MICROBATCHES_FIELD_NUMBER: _ClassVar[int]
    segment: int
    peer: str
    forward_s: float
    backward_s: float
    microbatches: int
    def __init__(self, segment: _Optional[int] = ..., peer: _Optional[str] = ..., forward_s: _Optional[float] = ..., backward_s: _Optional[float] = ..., microbatches: _Optional[int] = ...) -> None: ...

class SessionInfo(_message.Message):
    __slots__ = ("session", "network", "network_name", "dataset", "state", "reason", "step", "steps", "loss", "committed_step", "epoch", "created_unix_s", "placement", "record", "measured", "owner", "owner_addresses", "name", "validation", "twins", "audits", "unaudited", "faults", "learning_rate", "model_name", "init_release", "settled_steps", "distrusted", "audience", "left_out", "steps_to_replay")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    NETWORK_NAME_FIELD_NUMBER: _ClassVar[int]
    DATASET_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    LOSS_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_STEP_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    CREATED_UNIX_S_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    MEASURED_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    OWNER_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALIDATION_FIELD_NUMBER: _ClassVar[int]
    TWINS_FIELD_NUMBER: _ClassVar[int]
    AUDITS_FIELD_NUMBER: _ClassVar[int]
    UNAUDITED_FIELD_NUMBER: _ClassVar[int]
    FAULTS_FIELD_NUMBER: _ClassVar[int]
    LEARNING_RATE_FIELD_NUMBER: _ClassVar[int]
    MODEL_NAME_FIELD_NUMBER: _ClassVar[int]
    INIT_RELEASE_FIELD_NUMBER: _ClassVar[int]
    SETTLED_STEPS_FIELD_NUMBER: _ClassVar[int]
    DISTRUSTED_FIELD_NUMBER: _ClassVar[int]
    AUDIENCE_FIELD_NUMBER: _ClassVar[int]
    LEFT_OUT_FIELD_NUMBER: _ClassVar[int]
    STEPS_TO_REPLAY_FIELD_NUMBER: _ClassVar[int]
    session: str
    network: str
    network_name: str
    dataset: str
    state: str
    reason: str
    step: int
    steps: int
    loss: float
    committed_step: int
    epoch: int
    created_unix_s: float
    placement: _containers.RepeatedCompositeFieldContainer[Location]
    record: bytes
    measured: _containers.RepeatedCompositeFieldContainer[SegmentTime]
    owner: str
    owner_addresses: _containers.RepeatedScalarFieldContainer[str]
    name: str
    validation: str
    twins: _containers.RepeatedCompositeFieldContainer[Twin]
    audits: _containers.RepeatedCompositeFieldContainer[AuditTally]
    unaudited: _containers.RepeatedCompositeFieldContainer[Unaudited]
    faults: _containers.RepeatedCompositeFieldContainer[Fault]
    learning_rate: float
    model_name: str
    init_release: str
    settled_steps: int
    distrusted: _containers.RepeatedScalarFieldContainer[str]
    audience: str
    left_out: str
    steps_to_replay: int
    def __init__(self, session: _Optional[str] = ..., network: _Optional[str] = ..., network_name: _Optional[str] = ..., dataset: _Optional[str] = ..., state: _Optional[str] = ..., reason: _Optional[str] = ..., step: _Optional[int] = ..., steps: _Optional[int] = ..., loss: _Optional[float] = ..., committed_step: _Optional[int] = ..., epoch: _Optional[int] = ..., created_unix_s: _Optional[float] = ..., placement: _Optional[_Iterable[_Union[Location, _Mapping]]] = ..., record: _Optional[bytes] = ..., measured: _Optional[_Iterable[_Union[SegmentTime, _Mapping]]] = ..., owner: _Optional[str] = ..., owner_addresses: _Optional[_Iterable[str]] = ..., name: _Optional[str] = ..., validation: _Optional[str] = ..., twins: _Optional[_Iterable[_Union[Twin, _Mapping]]] = ..., audits: _Optional[_Iterable[_Union[AuditTally, _Mapping]]] = ..., unaudited: _Optional[_Iterable[_Union[Unaudited, _Mapping]]] = ..., faults: _Optional[_Iterable[_Union[Fault, _Mapping]]] = ..., learning_rate: _Optional[float] = ..., model_name: _Optional[str] = ..., init_release: _Optional[str] = ..., settled_steps: _Optional[int] = ..., distrusted: _Optional[_Iterable[str]] = ..., audience: _Optional[str] = ..., left_out: _Optional[str] = ..., steps_to_replay: _Optional[int] = ...) -> None: ...

class SessionList(_message.Message):
    __slots__ = ("sessions",)
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    sessions: _containers.RepeatedCompositeFieldContainer[SessionInfo]
    def __init__(self, sessions: _Optional[_Iterable[_Union[SessionInfo, _Mapping]]] = ...) -> None: ...

class ControlSession(_message.Message):
    __slots__ = ("session", "action", "steps", "learning_rate")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    LEARNING_RATE_FIELD_NUMBER: _ClassVar[int]
    session: str
    action: str
    steps: int
    learning_rate: float
    def __init__(self, session: _Optional[str] = ..., action: _Optional[str] = ..., steps: _Optional[int] = ..., learning_rate: _Optional[float] = ...) -> None: ...

class Controlled(_message.Message):
    __slots__ = ("session", "state", "single_copy")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    session: str
    state: str
    single_copy: bool
    def __init__(self, session: _Optional[str] = ..., state: _Optional[str] = ..., single_copy: _Optional[bool] = ...) -> None: ...

class FollowSession(_message.Message):
    __slots__ = ("session", "after_step", "evaluations", "reader")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    AFTER_STEP_FIELD_NUMBER: _ClassVar[int]
    EVALUATIONS_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    session: str
    after_step: int
    evaluations: bool
    reader: Reader
    def __init__(self, session: _Optional[str] = ..., after_step: _Optional[int] = ..., evaluations: _Optional[bool] = ..., reader: _Optional[_Union[Reader, _Mapping]] = ...) -> None: ...

class FollowEvents(_message.Message):
    __slots__ = ("after", "follow", "reader")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    after: int
    follow: bool
    reader: Reader
    def __init__(self, after: _Optional[int] = ..., follow: _Optional[bool] = ..., reader: _Optional[_Union[Reader, _Mapping]] = ...) -> None: ...

class EventRecord(_message.Message):
    __slots__ = ("sequence", "unix_s", "kind", "session", "data")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    UNIX_S_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    unix_s: float
    kind: str
    session: str
    data: str
    def __init__(self, sequence: _Optional[int] = ..., unix_s: _Optional[float] = ..., kind: _Optional[str] = ..., session: _Optional[str] = ..., data: _Optional[str] = ...) -> None: ...

class ListNodes(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class NodeInfo(_message.Message):
    __slots__ = ("descriptor", "capabilities", "colour", "silent_s", "memory_free_bytes", "vnodes", "tasks_done", "leaving", "unreachable", "quarantine", "quarantine_s", "operator", "untrusted", "excluded", "servings", "contributions", "paused", "upload_bytes_per_s", "upload_source", "computed_flops", "idle", "packed", "distrust", "distrust_s", "kept_bytes", "responses_reported", "responses_checked", "responses_wrong", "budget", "next_turn", "disk", "home_problem", "trusted_until_unix_s", "sent_bytes_per_s", "route_problem", "person")
    DESCRIPTOR_FIELD_NUMBER: _ClassVar[int]
    CAPABILITIES_FIELD_NUMBER: _ClassVar[int]
    COLOUR_FIELD_NUMBER: _ClassVar[int]
    SILENT_S_FIELD_NUMBER: _ClassVar[int]
    MEMORY_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    VNODES_FIELD_NUMBER: _ClassVar[int]
    TASKS_DONE_FIELD_NUMBER: _ClassVar[int]
    LEAVING_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_FIELD_NUMBER: _ClassVar[int]
    QUARANTINE_FIELD_NUMBER: _ClassVar[int]
    QUARANTINE_S_FIELD_NUMBER: _ClassVar[int]
    OPERATOR_FIELD_NUMBER: _ClassVar[int]
    UNTRUSTED_FIELD_NUMBER: _ClassVar[int]
    EXCLUDED_FIELD_NUMBER: _ClassVar[int]
    SERVINGS_FIELD_NUMBER: _ClassVar[int]
    CONTRIBUTIONS_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    UPLOAD_BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    UPLOAD_SOURCE_FIELD_NUMBER: _ClassVar[int]
    COMPUTED_FLOPS_FIELD_NUMBER: _ClassVar[int]
    IDLE_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    DISTRUST_FIELD_NUMBER: _ClassVar[int]
    DISTRUST_S_FIELD_NUMBER: _ClassVar[int]
    KEPT_BYTES_FIELD_NUMBER: _ClassVar[int]
    RESPONSES_REPORTED_FIELD_NUMBER: _ClassVar[int]
    RESPONSES_CHECKED_FIELD_NUMBER: _ClassVar[int]
    RESPONSES_WRONG_FIELD_NUMBER: _ClassVar[int]
    BUDGET_FIELD_NUMBER: _ClassVar[int]
    NEXT_TURN_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    HOME_PROBLEM_FIELD_NUMBER: _ClassVar[int]
    TRUSTED_UNTIL_UNIX_S_FIELD_NUMBER: _ClassVar[int]
    SENT_BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    ROUTE_PROBLEM_FIELD_NUMBER: _ClassVar[int]
    PERSON_FIELD_NUMBER: _ClassVar[int]
    descriptor: Descriptor
    capabilities: Capabilities
    colour: str
    silent_s: float
    memory_free_bytes: int
    vnodes: _containers.RepeatedScalarFieldContainer[str]
    tasks_done: int
    leaving: bool
    unreachable: _containers.RepeatedCompositeFieldContainer[CannotReach]
    quarantine: str
    quarantine_s: float
    operator: str
    untrusted: bool
    excluded: bool
    servings: _containers.RepeatedCompositeFieldContainer[ServingState]
    contributions: _containers.RepeatedCompositeFieldContainer[ContributorState]
    paused: bool
    upload_bytes_per_s: float
    upload_source: str
    computed_flops: float
    idle: str
    packed: _containers.RepeatedCompositeFieldContainer[PackedWeights]
    distrust: str
    distrust_s: float
    kept_bytes: int
    responses_reported: int
    responses_checked: int
    responses_wrong: int
    budget: _containers.RepeatedCompositeFieldContainer[MemoryGrant]
    next_turn: str
    disk: DiskSpace
    home_problem: str
    trusted_until_unix_s: int
    sent_bytes_per_s: float
    route_problem: str
    person: str
    def __init__(self, descriptor: _Optional[_Union[Descriptor, _Mapping]] = ..., capabilities: _Optional[_Union[Capabilities, _Mapping]] = ..., colour: _Optional[str] = ..., silent_s: _Optional[float] = ..., memory_free_bytes: _Optional[int] = ..., vnodes: _Optional[_Iterable[str]] = ..., tasks_done: _Optional[int] = ..., leaving: _Optional[bool] = ..., unreachable: _Optional[_Iterable[_Union[CannotReach, _Mapping]]] = ..., quarantine: _Optional[str] = ..., quarantine_s: _Optional[float] = ..., operator: _Optional[str] = ..., untrusted: _Optional[bool] = ..., excluded: _Optional[bool] = ..., servings: _Optional[_Iterable[_Union[ServingState, _Mapping]]] = ..., contributions: _Optional[_Iterable[_Union[ContributorState, _Mapping]]] = ..., paused: _Optional[bool] = ..., upload_bytes_per_s: _Optional[float] = ..., upload_source: _Optional[str] = ..., computed_flops: _Optional[float] = ..., idle: _Optional[str] = ..., packed: _Optional[_Iterable[_Union[PackedWeights, _Mapping]]] = ..., distrust: _Optional[str] = ..., distrust_s: _Optional[float] = ..., kept_bytes: _Optional[int] = ..., responses_reported: _Optional[int] = ..., responses_checked: _Optional[int] = ..., responses_wrong: _Optional[int] = ..., budget: _Optional[_Iterable[_Union[MemoryGrant, _Mapping]]] = ..., next_turn: _Optional[str] = ..., disk: _Optional[_Union[DiskSpace, _Mapping]] = ..., home_problem: _Optional[str] = ..., trusted_until_unix_s: _Optional[int] = ..., sent_bytes_per_s: _Optional[float] = ..., route_problem: _Optional[str] = ..., person: _Optional[str] = ...) -> None: ...

class RecallStates(_message.Message):
    __slots__ = ("session", "objects", "token")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    session: str
    objects: _containers.RepeatedScalarFieldContainer[str]
    token: str
    def __init__(self, session: _Optional[str] = ..., objects: _Optional[_Iterable[str]] = ..., token: _Optional[str] = ...) -> None: ...

class Recalling(_message.Message):
    __slots__ = ("pnodes",)
    PNODES_FIELD_NUMBER: _ClassVar[int]
    pnodes: int
    def __init__(self, pnodes: _Optional[int] = ...) -> None: ...

class CollectGarbage(_message.Message):
    __slots__ = ("session", "delete")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    session: str
    delete: bool
    def __init__(self, session: _Optional[str] = ..., delete: _Optional[bool] = ...) -> None: ...

class Garbage(_message.Message):
    __slots__ = ("session", "keys")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    session: str
    keys: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, session: _Optional[str] = ..., keys: _Optional[_Iterable[str]] = ...) -> None: ...

class PublishDataset(_message.Message):
    __slots__ = ("dataset",)
    DATASET_FIELD_NUMBER: _ClassVar[int]
    dataset: str
    def __init__(self, dataset: _Optional[str] = ...) -> None: ...

class GetAudiences(_message.Message):
    __slots__ = ("datasets",)
    DATASETS_FIELD_NUMBER: _ClassVar[int]
    datasets: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, datasets: _Optional[_Iterable[str]] = ...) -> None: ...

class DatasetAudience(_message.Message):
    __slots__ = ("dataset", "audience", "withdrawn")
    DATASET_FIELD_NUMBER: _ClassVar[int]
    AUDIENCE_FIELD_NUMBER: _ClassVar[int]
    WITHDRAWN_FIELD_NUMBER: _ClassVar[int]
    dataset: str
    audience: str
    withdrawn: bool
    def __init__(self, dataset: _Optional[str] = ..., audience: _Optional[str] = ..., withdrawn: _Optional[bool] = ...) -> None: ...

class Audiences(_message.Message):
    __slots__ = ("datasets",)
    DATASETS_FIELD_NUMBER: _ClassVar[int]
    datasets: _containers.RepeatedCompositeFieldContainer[DatasetAudience]
    def __init__(self, datasets: _Optional[_Iterable[_Union[DatasetAudience, _Mapping]]] = ...) -> None: ...

class CheckFit(_message.Message):
    __slots__ = ("model", "session")
    MODEL_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    model: str
    session: str
    def __init__(self, model: _Optional[str] = ..., session: _Optional[str] = ...) -> None: ...

class Fit(_message.Message):
    __slots__ = ("least_bytes", "refusal", "unaudited", "turns", "left_out")
    LEAST_BYTES_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    UNAUDITED_FIELD_NUMBER: _ClassVar[int]
    TURNS_FIELD_NUMBER: _ClassVar[int]
    LEFT_OUT_FIELD_NUMBER: _ClassVar[int]
    least_bytes: int
    refusal: str
    unaudited: str
    turns: str
    left_out: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, least_bytes: _Optional[int] = ..., refusal: _Optional[str] = ..., unaudited: _Optional[str] = ..., turns: _Optional[str] = ..., left_out: _Optional[_Iterable[str]] = ...) -> None: ...

class DrainNode(_message.Message):
    __slots__ = ("peer", "on")
    PEER_FIELD_NUMBER: _ClassVar[int]
    ON_FIELD_NUMBER: _ClassVar[int]
    peer: str
    on: bool
    def __init__(self, peer: _Optional[str] = ..., on: _Optional[bool] = ...) -> None: ...

class Draining(_message.Message):
    __slots__ = ("peer", "on")
    PEER_FIELD_NUMBER: _ClassVar[int]
    ON_FIELD_NUMBER: _ClassVar[int]
    peer: str
    on: bool
    def __init__(self, peer: _Optional[str] = ..., on: _Optional[bool] = ...) -> None: ...

class NodeList(_message.Message):
    __slots__ = ("nodes",)
    NODES_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedCompositeFieldContainer[NodeInfo]
    def __init__(self, nodes: _Optional[_Iterable[_Union[NodeInfo, _Mapping]]] = ...) -> None: ...

class GetStatus(_message.Message):
    __slots__ = ("mirrored", "peer", "people", "of_store")
    MIRRORED_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    PEOPLE_FIELD_NUMBER: _ClassVar[int]
    OF_STORE_FIELD_NUMBER: _ClassVar[int]
    mirrored: str
    peer: str
    people: bool
    of_store: bool
    def __init__(self, mirrored: _Optional[str] = ..., peer: _Optional[str] = ..., people: _Optional[bool] = ..., of_store: _Optional[bool] = ...) -> None: ...

class MirrorState(_message.Message):
    __slots__ = ("url", "behind_s", "problem", "copied_bytes")
    URL_FIELD_NUMBER: _ClassVar[int]
    BEHIND_S_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    COPIED_BYTES_FIELD_NUMBER: _ClassVar[int]
    url: str
    behind_s: float
    problem: str
    copied_bytes: int
    def __init__(self, url: _Optional[str] = ..., behind_s: _Optional[float] = ..., problem: _Optional[str] = ..., copied_bytes: _Optional[int] = ...) -> None: ...

class UnauditedModel(_message.Message):
    __slots__ = ("name", "reason")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    name: str
    reason: str
    def __init__(self, name: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class DiskSpace(_message.Message):
    __slots__ = ("free_bytes", "size_bytes", "used_bytes", "limit_bytes")
    FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    LIMIT_BYTES_FIELD_NUMBER: _ClassVar[int]
    free_bytes: int
    size_bytes: int
    used_bytes: int
    limit_bytes: int
    def __init__(self, free_bytes: _Optional[int] = ..., size_bytes: _Optional[int] = ..., used_bytes: _Optional[int] = ..., limit_bytes: _Optional[int] = ...) -> None: ...

class PlanCleanup(_message.Message):
    __slots__ = ("unreleased",)
    UNRELEASED_FIELD_NUMBER: _ClassVar[int]
    unreleased: bool
    def __init__(self, unreleased: _Optional[bool] = ...) -> None: ...

class CleanUp(_message.Message):
    __slots__ = ("items",)
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    items: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, items: _Optional[_Iterable[str]] = ...) -> None: ...

class Status(_message.Message):
    __slots__ = ("descriptor", "uptime_s", "nodes", "sessions_running", "sessions", "store", "resident_bytes", "unix_s", "others", "community", "mirror", "idle", "group_idle", "features", "standbys", "is_standby", "waits_for", "splits", "unaudited", "replica_warnings", "domains", "unconfirmed_people", "expiry_warnings", "training_warnings", "single_copy", "set_aside", "version", "disk", "charter_expires_unix_s", "lacks_organizer", "too_old", "store_full", "keeps_governor_key", "idle_code")
    DESCRIPTOR_FIELD_NUMBER: _ClassVar[int]
    UPTIME_S_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_RUNNING_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    STORE_FIELD_NUMBER: _ClassVar[int]
    RESIDENT_BYTES_FIELD_NUMBER: _ClassVar[int]
    UNIX_S_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    COMMUNITY_FIELD_NUMBER: _ClassVar[int]
    MIRROR_FIELD_NUMBER: _ClassVar[int]
    IDLE_FIELD_NUMBER: _ClassVar[int]
    GROUP_IDLE_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    STANDBYS_FIELD_NUMBER: _ClassVar[int]
    IS_STANDBY_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    SPLITS_FIELD_NUMBER: _ClassVar[int]
    UNAUDITED_FIELD_NUMBER: _ClassVar[int]
    REPLICA_WARNINGS_FIELD_NUMBER: _ClassVar[int]
    DOMAINS_FIELD_NUMBER: _ClassVar[int]
    UNCONFIRMED_PEOPLE_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_WARNINGS_FIELD_NUMBER: _ClassVar[int]
    TRAINING_WARNINGS_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    SET_ASIDE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    CHARTER_EXPIRES_UNIX_S_FIELD_NUMBER: _ClassVar[int]
    LACKS_ORGANIZER_FIELD_NUMBER: _ClassVar[int]
    TOO_OLD_FIELD_NUMBER: _ClassVar[int]
    STORE_FULL_FIELD_NUMBER: _ClassVar[int]
    KEEPS_GOVERNOR_KEY_FIELD_NUMBER: _ClassVar[int]
    IDLE_CODE_FIELD_NUMBER: _ClassVar[int]
    descriptor: Descriptor
    uptime_s: float
    nodes: int
    sessions_running: int
    sessions: int
    store: str
    resident_bytes: int
    unix_s: float
    others: _containers.RepeatedScalarFieldContainer[str]
    community: str
    mirror: _containers.RepeatedCompositeFieldContainer[MirrorState]
    idle: str
    group_idle: str
    features: _containers.RepeatedScalarFieldContainer[str]
    standbys: _containers.RepeatedCompositeFieldContainer[StandbyState]
    is_standby: bool
    waits_for: str
    splits: _containers.RepeatedCompositeFieldContainer[SplitComparison]
    unaudited: _containers.RepeatedCompositeFieldContainer[UnauditedModel]
    replica_warnings: _containers.RepeatedScalarFieldContainer[str]
    domains: _containers.RepeatedCompositeFieldContainer[DomainState]
    unconfirmed_people: int
    expiry_warnings: _containers.RepeatedScalarFieldContainer[str]
    training_warnings: _containers.RepeatedScalarFieldContainer[str]
    single_copy: SingleCopy
    set_aside: int
    version: str
    disk: DiskSpace
    charter_expires_unix_s: int
    lacks_organizer: bool
    too_old: _containers.RepeatedCompositeFieldContainer[TooOld]
    store_full: bool
    keeps_governor_key: bool
    idle_code: str
    def __init__(self, descriptor: _Optional[_Union[Descriptor, _Mapping]] = ..., uptime_s: _Optional[float] = ..., nodes: _Optional[int] = ..., sessions_running: _Optional[int] = ..., sessions: _Optional[int] = ..., store: _Optional[str] = ..., resident_bytes: _Optional[int] = ..., unix_s: _Optional[float] = ..., others: _Optional[_Iterable[str]] = ..., community: _Optional[str] = ..., mirror: _Optional[_Iterable[_Union[MirrorState, _Mapping]]] = ..., idle: _Optional[str] = ..., group_idle: _Optional[str] = ..., features: _Optional[_Iterable[str]] = ..., standbys: _Optional[_Iterable[_Union[StandbyState, _Mapping]]] = ..., is_standby: _Optional[bool] = ..., waits_for: _Optional[str] = ..., splits: _Optional[_Iterable[_Union[SplitComparison, _Mapping]]] = ..., unaudited: _Optional[_Iterable[_Union[UnauditedModel, _Mapping]]] = ..., replica_warnings: _Optional[_Iterable[str]] = ..., domains: _Optional[_Iterable[_Union[DomainState, _Mapping]]] = ..., unconfirmed_people: _Optional[int] = ..., expiry_warnings: _Optional[_Iterable[str]] = ..., training_warnings: _Optional[_Iterable[str]] = ..., single_copy: _Optional[_Union[SingleCopy, _Mapping]] = ..., set_aside: _Optional[int] = ..., version: _Optional[str] = ..., disk: _Optional[_Union[DiskSpace, _Mapping]] = ..., charter_expires_unix_s: _Optional[int] = ..., lacks_organizer: _Optional[bool] = ..., too_old: _Optional[_Iterable[_Union[TooOld, _Mapping]]] = ..., store_full: _Optional[bool] = ..., keeps_governor_key: _Optional[bool] = ..., idle_code: _Optional[str] = ...) -> None: ...

class TooOld(_message.Message):
    __slots__ = ("role", "name", "reason")
    ROLE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    role: str
    name: str
    reason: str
    def __init__(self, role: _Optional[str] = ..., name: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class DomainState(_message.Message):
    __slots__ = ("name", "expires_unix_s", "problem")
    NAME_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_UNIX_S_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    name: str
    expires_unix_s: float
    problem: str
    def __init__(self, name: _Optional[str] = ..., expires_unix_s: _Optional[float] = ..., problem: _Optional[str] = ...) -> None: ...

class ReportDomain(_message.Message):
    __slots__ = ("state",)
    STATE_FIELD_NUMBER: _ClassVar[int]
    state: DomainState
    def __init__(self, state: _Optional[_Union[DomainState, _Mapping]] = ...) -> None: ...

class SplitComparison(_message.Message):
    __slots__ = ("names", "reason", "prompt_tokens", "completion_tokens", "forecasts")
    NAMES_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    PROMPT_TOKENS_FIELD_NUMBER: _ClassVar[int]
    COMPLETION_TOKENS_FIELD_NUMBER: _ClassVar[int]
    FORECASTS_FIELD_NUMBER: _ClassVar[int]
    names: _containers.RepeatedScalarFieldContainer[str]
    reason: str
    prompt_tokens: int
    completion_tokens: int
    forecasts: _containers.RepeatedCompositeFieldContainer[ReplicaForecast]
    def __init__(self, names: _Optional[_Iterable[str]] = ..., reason: _Optional[str] = ..., prompt_tokens: _Optional[int] = ..., completion_tokens: _Optional[int] = ..., forecasts: _Optional[_Iterable[_Union[ReplicaForecast, _Mapping]]] = ...) -> None: ...

class ReplicaForecast(_message.Message):
    __slots__ = ("pnodes", "shares", "first_token_s", "response_s")
    PNODES_FIELD_NUMBER: _ClassVar[int]
    SHARES_FIELD_NUMBER: _ClassVar[int]
    FIRST_TOKEN_S_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_S_FIELD_NUMBER: _ClassVar[int]
    pnodes: _containers.RepeatedScalarFieldContainer[str]
    shares: _containers.RepeatedScalarFieldContainer[float]
    first_token_s: float
    response_s: float
    def __init__(self, pnodes: _Optional[_Iterable[str]] = ..., shares: _Optional[_Iterable[float]] = ..., first_token_s: _Optional[float] = ..., response_s: _Optional[float] = ...) -> None: ...

class Locate(_message.Message):
    __slots__ = ("session", "vnode")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    VNODE_FIELD_NUMBER: _ClassVar[int]
    session: str
    vnode: str
    def __init__(self, session: _Optional[str] = ..., vnode: _Optional[str] = ...) -> None: ...

class Located(_message.Message):
    __slots__ = ("peer", "addresses", "instance", "log_index")
    PEER_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    peer: str
    addresses: _containers.RepeatedScalarFieldContainer[str]
    instance: int
    log_index: int
    def __init__(self, peer: _Optional[str] = ..., addresses: _Optional[_Iterable[str]] = ..., instance: _Optional[int] = ..., log_index: _Optional[int] = ...) -> None: ...

class ReadSession(_message.Message):
    __slots__ = ("session", "reader", "caller")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    session: str
    reader: Reader
    caller: str
    def __init__(self, session: _Optional[str] = ..., reader: _Optional[_Union[Reader, _Mapping]] = ..., caller: _Optional[str] = ...) -> None: ...

class CommitInfo(_message.Message):
    __slots__ = ("step", "manifest")
    STEP_FIELD_NUMBER: _ClassVar[int]
    MANIFEST_FIELD_NUMBER: _ClassVar[int]
    step: int
    manifest: str
    def __init__(self, step: _Optional[int] = ..., manifest: _Optional[str] = ...) -> None: ...

class SessionFiles(_message.Message):
    __slots__ = ("session", "record", "definition", "entries", "commits", "token", "rows_token")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    COMMITS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    ROWS_TOKEN_FIELD_NUMBER: _ClassVar[int]
    session: str
    record: bytes
    definition: bytes
    entries: _containers.RepeatedScalarFieldContainer[bytes]
    commits: _containers.RepeatedCompositeFieldContainer[CommitInfo]
    token: str
    rows_token: str
    def __init__(self, session: _Optional[str] = ..., record: _Optional[bytes] = ..., definition: _Optional[bytes] = ..., entries: _Optional[_Iterable[bytes]] = ..., commits: _Optional[_Iterable[_Union[CommitInfo, _Mapping]]] = ..., token: _Optional[str] = ..., rows_token: _Optional[str] = ...) -> None: ...

class ListReleases(_message.Message):
    __slots__ = ("name", "newest_format")
    NAME_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FORMAT_FIELD_NUMBER: _ClassVar[int]
    name: str
    newest_format: int
    def __init__(self, name: _Optional[str] = ..., newest_format: _Optional[int] = ...) -> None: ...

class UncheckedSteps(_message.Message):
    __slots__ = ("session", "manifest", "first", "last")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    MANIFEST_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    session: str
    manifest: str
    first: int
    last: int
    def __init__(self, session: _Optional[str] = ..., manifest: _Optional[str] = ..., first: _Optional[int] = ..., last: _Optional[int] = ...) -> None: ...

class RecordVerification(_message.Message):
    __slots__ = ("session", "first", "manifests")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    MANIFESTS_FIELD_NUMBER: _ClassVar[int]
    session: str
    first: int
    manifests: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, session: _Optional[str] = ..., first: _Optional[int] = ..., manifests: _Optional[_Iterable[str]] = ...) -> None: ...

class ReleaseEntry(_message.Message):
    __slots__ = ("description", "added_unix_s", "promoted", "current", "used_by", "model_name", "unchecked")
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    ADDED_UNIX_S_FIELD_NUMBER: _ClassVar[int]
    PROMOTED_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    USED_BY_FIELD_NUMBER: _ClassVar[int]
    MODEL_NAME_FIELD_NUMBER: _ClassVar[int]
    UNCHECKED_FIELD_NUMBER: _ClassVar[int]
    description: bytes
    added_unix_s: float
    promoted: bool
    current: bool
    used_by: _containers.RepeatedScalarFieldContainer[str]
    model_name: str
    unchecked: _containers.RepeatedCompositeFieldContainer[UncheckedSteps]
    def __init__(self, description: _Optional[bytes] = ..., added_unix_s: _Optional[float] = ..., promoted: _Optional[bool] = ..., current: _Optional[bool] = ..., used_by: _Optional[_Iterable[str]] = ..., model_name: _Optional[str] = ..., unchecked: _Optional[_Iterable[_Union[UncheckedSteps, _Mapping]]] = ...) -> None: ...

class ReleaseList(_message.Message):
    __slots__ = ("releases", "single_copy")
    RELEASES_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    releases: _containers.RepeatedCompositeFieldContainer[ReleaseEntry]
    single_copy: bool
    def __init__(self, releases: _Optional[_Iterable[_Union[ReleaseEntry, _Mapping]]] = ..., single_copy: _Optional[bool] = ...) -> None: ...

class PrepareRelease(_message.Message):
    __slots__ = ("name", "network")
    NAME_FIELD_NUMBER: _ClassVar[int]
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    name: str
    network: str
    def __init__(self, name: _Optional[str] = ..., network: _Optional[str] = ...) -> None: ...

class ReleasePrepared(_message.Message):
    __slots__ = ("token",)
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: str
    def __init__(self, token: _Optional[str] = ...) -> None: ...

class CreateRelease(_message.Message):
    __slots__ = ("description",)
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    description: bytes
    def __init__(self, description: _Optional[bytes] = ...) -> None: ...

class PromoteSession(_message.Message):
    __slots__ = ("session", "step", "release", "seen")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    session: str
    step: int
    release: str
    seen: str
    def __init__(self, session: _Optional[str] = ..., step: _Optional[int] = ..., release: _Optional[str] = ..., seen: _Optional[str] = ...) -> None: ...

class ReleaseProgress(_message.Message):
    __slots__ = ("done_bytes", "size_bytes", "releases", "single_copy")
    DONE_BYTES_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    RELEASES_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    done_bytes: int
    size_bytes: int
    releases: _containers.RepeatedCompositeFieldContainer[ReleaseEntry]
    single_copy: bool
    def __init__(self, done_bytes: _Optional[int] = ..., size_bytes: _Optional[int] = ..., releases: _Optional[_Iterable[_Union[ReleaseEntry, _Mapping]]] = ..., single_copy: _Optional[bool] = ...) -> None: ...

class RollBackModel(_message.Message):
    __slots__ = ("model", "release", "force", "across_models", "seen")
    MODEL_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    ACROSS_MODELS_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    model: str
    release: str
    force: bool
    across_models: bool
    seen: str
    def __init__(self, model: _Optional[str] = ..., release: _Optional[str] = ..., force: _Optional[bool] = ..., across_models: _Optional[bool] = ..., seen: _Optional[str] = ...) -> None: ...

class DeleteRelease(_message.Message):
    __slots__ = ("release",)
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    release: str
    def __init__(self, release: _Optional[str] = ...) -> None: ...

class ReleaseDeleted(_message.Message):
    __slots__ = ("release", "single_copy")
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    release: str
    single_copy: bool
    def __init__(self, release: _Optional[str] = ..., single_copy: _Optional[bool] = ...) -> None: ...

class Generate(_message.Message):
    __slots__ = ("target", "prompt", "max_tokens", "temperature", "top_p", "seed", "reader")
    TARGET_FIELD_NUMBER: _ClassVar[int]
    PROMPT_FIELD_NUMBER: _ClassVar[int]
    MAX_TOKENS_FIELD_NUMBER: _ClassVar[int]
    TEMPERATURE_FIELD_NUMBER: _ClassVar[int]
    TOP_P_FIELD_NUMBER: _ClassVar[int]
    SEED_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    target: str
    prompt: _containers.RepeatedScalarFieldContainer[int]
    max_tokens: int
    temperature: float
    top_p: float
    seed: int
    reader: Reader
    def __init__(self, target: _Optional[str] = ..., prompt: _Optional[_Iterable[int]] = ..., max_tokens: _Optional[int] = ..., temperature: _Optional[float] = ..., top_p: _Optional[float] = ..., seed: _Optional[int] = ..., reader: _Optional[_Union[Reader, _Mapping]] = ...) -> None: ...

class Forward(_message.Message):
    __slots__ = ("target", "inputs", "rows", "step", "last", "reader")
    TARGET_FIELD_NUMBER: _ClassVar[int]
    INPUTS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    target: str
    inputs: _containers.RepeatedCompositeFieldContainer[InlineTensor]
    rows: int
    step: int
    last: bool
    reader: Reader
    def __init__(self, target: _Optional[str] = ..., inputs: _Optional[_Iterable[_Union[InlineTensor, _Mapping]]] = ..., rows: _Optional[int] = ..., step: _Optional[int] = ..., last: _Optional[bool] = ..., reader: _Optional[_Union[Reader, _Mapping]] = ...) -> None: ...

class Forwarded(_message.Message):
    __slots__ = ("session", "step", "output", "shape", "dtype", "data")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_FIELD_NUMBER: _ClassVar[int]
    SHAPE_FIELD_NUMBER: _ClassVar[int]
    DTYPE_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    session: str
    step: int
    output: str
    shape: _containers.RepeatedScalarFieldContainer[int]
    dtype: str
    data: bytes
    def __init__(self, session: _Optional[str] = ..., step: _Optional[int] = ..., output: _Optional[str] = ..., shape: _Optional[_Iterable[int]] = ..., dtype: _Optional[str] = ..., data: _Optional[bytes] = ...) -> None: ...

class Generated(_message.Message):
    __slots__ = ("token", "session", "step", "dataset")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    DATASET_FIELD_NUMBER: _ClassVar[int]
    token: int
    session: str
    step: int
    dataset: str
    def __init__(self, token: _Optional[int] = ..., session: _Optional[str] = ..., step: _Optional[int] = ..., dataset: _Optional[str] = ...) -> None: ...

class Sampling(_message.Message):
    __slots__ = ("temperature", "top_k", "top_p", "min_p", "repetition_penalty", "presence_penalty", "frequency_penalty", "seed")
    TEMPERATURE_FIELD_NUMBER: _ClassVar[int]
    TOP_K_FIELD_NUMBER: _ClassVar[int]
    TOP_P_FIELD_NUMBER: _ClassVar[int]
    MIN_P_FIELD_NUMBER: _ClassVar[int]
    REPETITION_PENALTY_FIELD_NUMBER: _ClassVar[int]
    PRESENCE_PENALTY_FIELD_NUMBER: _ClassVar[int]
    FREQUENCY_PENALTY_FIELD_NUMBER: _ClassVar[int]
    SEED_FIELD_NUMBER: _ClassVar[int]
    temperature: float
    top_k: int
    top_p: float
    min_p: float
    repetition_penalty: float
    presence_penalty: float
    frequency_penalty: float
    seed: int
    def __init__(self, temperature: _Optional[float] = ..., top_k: _Optional[int] = ..., top_p: _Optional[float] = ..., min_p: _Optional[float] = ..., repetition_penalty: _Optional[float] = ..., presence_penalty: _Optional[float] = ..., frequency_penalty: _Optional[float] = ..., seed: _Optional[int] = ...) -> None: ...

class Ask(_message.Message):
    __slots__ = ("serving", "token", "prompt", "max_tokens", "sampling", "given", "stop", "logprobs", "prompt_logprobs", "min_tokens", "cache_salt", "constraint", "no_drafts", "signed", "gpu", "peer")
    SERVING_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    PROMPT_FIELD_NUMBER: _ClassVar[int]
    MAX_TOKENS_FIELD_NUMBER: _ClassVar[int]
    SAMPLING_FIELD_NUMBER: _ClassVar[int]
    GIVEN_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    LOGPROBS_FIELD_NUMBER: _ClassVar[int]
    PROMPT_LOGPROBS_FIELD_NUMBER: _ClassVar[int]
    MIN_TOKENS_FIELD_NUMBER: _ClassVar[int]
    CACHE_SALT_FIELD_NUMBER: _ClassVar[int]
    CONSTRAINT_FIELD_NUMBER: _ClassVar[int]
    NO_DRAFTS_FIELD_NUMBER: _ClassVar[int]
    SIGNED_FIELD_NUMBER: _ClassVar[int]
    GPU_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    serving: str
    token: str
    prompt: _containers.RepeatedScalarFieldContainer[int]
    max_tokens: int
    sampling: Sampling
    given: int
    stop: _containers.RepeatedScalarFieldContainer[int]
    logprobs: int
    prompt_logprobs: bool
    min_tokens: int
    cache_salt: str
    constraint: Constraint
    no_drafts: bool
    signed: bool
    gpu: bool
    peer: str
    def __init__(self, serving: _Optional[str] = ..., token: _Optional[str] = ..., prompt: _Optional[_Iterable[int]] = ..., max_tokens: _Optional[int] = ..., sampling: _Optional[_Union[Sampling, _Mapping]] = ..., given: _Optional[int] = ..., stop: _Optional[_Iterable[int]] = ..., logprobs: _Optional[int] = ..., prompt_logprobs: _Optional[bool] = ..., min_tokens: _Optional[int] = ..., cache_salt: _Optional[str] = ..., constraint: _Optional[_Union[Constraint, _Mapping]] = ..., no_drafts: _Optional[bool] = ..., signed: _Optional[bool] = ..., gpu: _Optional[bool] = ..., peer: _Optional[str] = ...) -> None: ...

class Constraint(_message.Message):
    __slots__ = ("grammar", "logit_bias", "tokenizer", "feature")
    GRAMMAR_FIELD_NUMBER: _ClassVar[int]
    LOGIT_BIAS_FIELD_NUMBER: _ClassVar[int]
    TOKENIZER_FIELD_NUMBER: _ClassVar[int]
    FEATURE_FIELD_NUMBER: _ClassVar[int]
    grammar: str
    logit_bias: _containers.RepeatedCompositeFieldContainer[TokenBias]
    tokenizer: str
    feature: str
    def __init__(self, grammar: _Optional[str] = ..., logit_bias: _Optional[_Iterable[_Union[TokenBias, _Mapping]]] = ..., tokenizer: _Optional[str] = ..., feature: _Optional[str] = ...) -> None: ...

class TokenBias(_message.Message):
    __slots__ = ("token", "bias")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    BIAS_FIELD_NUMBER: _ClassVar[int]
    token: int
    bias: float
    def __init__(self, token: _Optional[int] = ..., bias: _Optional[float] = ...) -> None: ...

class TokenLogprobs(_message.Message):
    __slots__ = ("token", "logprob", "top_tokens", "top_logprobs")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    LOGPROB_FIELD_NUMBER: _ClassVar[int]
    TOP_TOKENS_FIELD_NUMBER: _ClassVar[int]
    TOP_LOGPROBS_FIELD_NUMBER: _ClassVar[int]
    token: int
    logprob: float
    top_tokens: _containers.RepeatedScalarFieldContainer[int]
    top_logprobs: _containers.RepeatedScalarFieldContainer[float]
    def __init__(self, token: _Optional[int] = ..., logprob: _Optional[float] = ..., top_tokens: _Optional[_Iterable[int]] = ..., top_logprobs: _Optional[_Iterable[float]] = ...) -> None: ...

class Answered(_message.Message):
    __slots__ = ("tokens", "logprobs", "finish", "cached", "prompt_logprobs", "receipt", "drafted", "accepted", "signature", "queue_place", "newly_drafted", "newly_accepted", "gpu_class")
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    LOGPROBS_FIELD_NUMBER: _ClassVar[int]
    FINISH_FIELD_NUMBER: _ClassVar[int]
    CACHED_FIELD_NUMBER: _ClassVar[int]
    PROMPT_LOGPROBS_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    DRAFTED_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_PLACE_FIELD_NUMBER: _ClassVar[int]
    NEWLY_DRAFTED_FIELD_NUMBER: _ClassVar[int]
    NEWLY_ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    GPU_CLASS_FIELD_NUMBER: _ClassVar[int]
    tokens: _containers.RepeatedScalarFieldContainer[int]
    logprobs: _containers.RepeatedCompositeFieldContainer[TokenLogprobs]
    finish: str
    cached: int
    prompt_logprobs: _containers.RepeatedCompositeFieldContainer[TokenLogprobs]
    receipt: _containers.RepeatedCompositeFieldContainer[Signed]
    drafted: int
    accepted: int
    signature: TokenSignature
    queue_place: int
    newly_drafted: int
    newly_accepted: int
    gpu_class: str
    def __init__(self, tokens: _Optional[_Iterable[int]] = ..., logprobs: _Optional[_Iterable[_Union[TokenLogprobs, _Mapping]]] = ..., finish: _Optional[str] = ..., cached: _Optional[int] = ..., prompt_logprobs: _Optional[_Iterable[_Union[TokenLogprobs, _Mapping]]] = ..., receipt: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ..., drafted: _Optional[int] = ..., accepted: _Optional[int] = ..., signature: _Optional[_Union[TokenSignature, _Mapping]] = ..., queue_place: _Optional[int] = ..., newly_drafted: _Optional[int] = ..., newly_accepted: _Optional[int] = ..., gpu_class: _Optional[str] = ...) -> None: ...

class TokenSignature(_message.Message):
    __slots__ = ("key", "signature", "vocabulary", "nonce", "sample", "statements")
    KEY_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    VOCABULARY_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    SAMPLE_FIELD_NUMBER: _ClassVar[int]
    STATEMENTS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    signature: bytes
    vocabulary: int
    nonce: bytes
    sample: int
    statements: _containers.RepeatedCompositeFieldContainer[Signed]
    def __init__(self, key: _Optional[bytes] = ..., signature: _Optional[bytes] = ..., vocabulary: _Optional[int] = ..., nonce: _Optional[bytes] = ..., sample: _Optional[int] = ..., statements: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ...) -> None: ...

class ReportAnswer(_message.Message):
    __slots__ = ("receipt", "wait", "reporter", "cache_salt", "privacy", "continues", "reader")
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    REPORTER_FIELD_NUMBER: _ClassVar[int]
    CACHE_SALT_FIELD_NUMBER: _ClassVar[int]
    PRIVACY_FIELD_NUMBER: _ClassVar[int]
    CONTINUES_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    receipt: Signed
    wait: bool
    reporter: str
    cache_salt: str
    privacy: Privacy
    continues: bool
    reader: Reader
    def __init__(self, receipt: _Optional[_Union[Signed, _Mapping]] = ..., wait: _Optional[bool] = ..., reporter: _Optional[str] = ..., cache_salt: _Optional[str] = ..., privacy: _Optional[_Union[Privacy, _Mapping]] = ..., continues: _Optional[bool] = ..., reader: _Optional[_Union[Reader, _Mapping]] = ...) -> None: ...

class AnswerReported(_message.Message):
    __slots__ = ("result", "reason")
    RESULT_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    result: str
    reason: str
    def __init__(self, result: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class AuditAnswer(_message.Message):
    __slots__ = ("receipt", "urgent", "cache_salt")
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    URGENT_FIELD_NUMBER: _ClassVar[int]
    CACHE_SALT_FIELD_NUMBER: _ClassVar[int]
    receipt: bytes
    urgent: bool
    cache_salt: str
    def __init__(self, receipt: _Optional[bytes] = ..., urgent: _Optional[bool] = ..., cache_salt: _Optional[str] = ...) -> None: ...

class AnswerAudited(_message.Message):
    __slots__ = ("answer", "receipt", "reason")
    ANSWER_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    answer: str
    receipt: _containers.RepeatedCompositeFieldContainer[Signed]
    reason: str
    def __init__(self, answer: _Optional[str] = ..., receipt: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ..., reason: _Optional[str] = ...) -> None: ...

class FollowReplicas(_message.Message):
    __slots__ = ("target", "precision", "avoid", "replicas", "preemptible", "unreachable", "reporter", "load", "privacies", "reader")
    TARGET_FIELD_NUMBER: _ClassVar[int]
    PRECISION_FIELD_NUMBER: _ClassVar[int]
    AVOID_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    PREEMPTIBLE_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_FIELD_NUMBER: _ClassVar[int]
    REPORTER_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    PRIVACIES_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    target: str
    precision: str
    avoid: _containers.RepeatedScalarFieldContainer[str]
    replicas: int
    preemptible: bool
    unreachable: _containers.RepeatedScalarFieldContainer[str]
    reporter: str
    load: int
    privacies: _containers.RepeatedCompositeFieldContainer[Privacy]
    reader: Reader
    def __init__(self, target: _Optional[str] = ..., precision: _Optional[str] = ..., avoid: _Optional[_Iterable[str]] = ..., replicas: _Optional[int] = ..., preemptible: _Optional[bool] = ..., unreachable: _Optional[_Iterable[str]] = ..., reporter: _Optional[str] = ..., load: _Optional[int] = ..., privacies: _Optional[_Iterable[_Union[Privacy, _Mapping]]] = ..., reader: _Optional[_Union[Reader, _Mapping]] = ...) -> None: ...

class Privacy(_message.Message):
    __slots__ = ("audience", "person")
    AUDIENCE_FIELD_NUMBER: _ClassVar[int]
    PERSON_FIELD_NUMBER: _ClassVar[int]
    audience: str
    person: str
    def __init__(self, audience: _Optional[str] = ..., person: _Optional[str] = ...) -> None: ...

class ChangedStanding(_message.Message):
    __slots__ = ("peer", "reader")
    PEER_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    peer: str
    reader: Reader
    def __init__(self, peer: _Optional[str] = ..., reader: _Optional[_Union[Reader, _Mapping]] = ...) -> None: ...

class Replica(_message.Message):
    __slots__ = ("serving", "peer", "addresses", "token", "serving_class", "state", "progress", "tokens_per_s", "open", "waiting", "latency_s", "audited", "features", "context", "prefill_per_s", "prefill_tokens", "later_stages", "pipeline", "unaudited", "gpu", "readers")
    SERVING_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    SERVING_CLASS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    TOKENS_PER_S_FIELD_NUMBER: _ClassVar[int]
    OPEN_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    LATENCY_S_FIELD_NUMBER: _ClassVar[int]
    AUDITED_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    PREFILL_PER_S_FIELD_NUMBER: _ClassVar[int]
    PREFILL_TOKENS_FIELD_NUMBER: _ClassVar[int]
    LATER_STAGES_FIELD_NUMBER: _ClassVar[int]
    PIPELINE_FIELD_NUMBER: _ClassVar[int]
    UNAUDITED_FIELD_NUMBER: _ClassVar[int]
    GPU_FIELD_NUMBER: _ClassVar[int]
    READERS_FIELD_NUMBER: _ClassVar[int]
    serving: str
    peer: str
    addresses: _containers.RepeatedScalarFieldContainer[str]
    token: str
    serving_class: str
    state: str
    progress: float
    tokens_per_s: float
    open: int
    waiting: int
    latency_s: float
    audited: bool
    features: _containers.RepeatedScalarFieldContainer[str]
    context: int
    prefill_per_s: float
    prefill_tokens: int
    later_stages: _containers.RepeatedScalarFieldContainer[str]
    pipeline: bytes
    unaudited: str
    gpu: GpuState
    readers: _containers.RepeatedCompositeFieldContainer[Reader]
    def __init__(self, serving: _Optional[str] = ..., peer: _Optional[str] = ..., addresses: _Optional[_Iterable[str]] = ..., token: _Optional[str] = ..., serving_class: _Optional[str] = ..., state: _Optional[str] = ..., progress: _Optional[float] = ..., tokens_per_s: _Optional[float] = ..., open: _Optional[int] = ..., waiting: _Optional[int] = ..., latency_s: _Optional[float] = ..., audited: _Optional[bool] = ..., features: _Optional[_Iterable[str]] = ..., context: _Optional[int] = ..., prefill_per_s: _Optional[float] = ..., prefill_tokens: _Optional[int] = ..., later_stages: _Optional[_Iterable[str]] = ..., pipeline: _Optional[bytes] = ..., unaudited: _Optional[str] = ..., gpu: _Optional[_Union[GpuState, _Mapping]] = ..., readers: _Optional[_Iterable[_Union[Reader, _Mapping]]] = ...) -> None: ...

class Replicas(_message.Message):
    __slots__ = ("target", "release", "session", "step", "network", "tokenizer", "context", "definition", "description", "replicas", "reason", "distrusted", "unaudited", "queued", "too_large", "unserved", "person", "changed", "reason_code")
    TARGET_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    NETWORK_FIELD_NUMBER: _ClassVar[int]
    TOKENIZER_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    DISTRUSTED_FIELD_NUMBER: _ClassVar[int]
    UNAUDITED_FIELD_NUMBER: _ClassVar[int]
    QUEUED_FIELD_NUMBER: _ClassVar[int]
    TOO_LARGE_FIELD_NUMBER: _ClassVar[int]
    UNSERVED_FIELD_NUMBER: _ClassVar[int]
    PERSON_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    REASON_CODE_FIELD_NUMBER: _ClassVar[int]
    target: str
    release: str
    session: str
    step: int
    network: str
    tokenizer: str
    context: int
    definition: bytes
    description: bytes
    replicas: _containers.RepeatedCompositeFieldContainer[Replica]
    reason: str
    distrusted: _containers.RepeatedScalarFieldContainer[str]
    unaudited: str
    queued: bool
    too_large: bool
    unserved: str
    person: str
    changed: _containers.RepeatedCompositeFieldContainer[ChangedStanding]
    reason_code: str
    def __init__(self, target: _Optional[str] = ..., release: _Optional[str] = ..., session: _Optional[str] = ..., step: _Optional[int] = ..., network: _Optional[str] = ..., tokenizer: _Optional[str] = ..., context: _Optional[int] = ..., definition: _Optional[bytes] = ..., description: _Optional[bytes] = ..., replicas: _Optional[_Iterable[_Union[Replica, _Mapping]]] = ..., reason: _Optional[str] = ..., distrusted: _Optional[_Iterable[str]] = ..., unaudited: _Optional[str] = ..., queued: _Optional[bool] = ..., too_large: _Optional[bool] = ..., unserved: _Optional[str] = ..., person: _Optional[str] = ..., changed: _Optional[_Iterable[_Union[ChangedStanding, _Mapping]]] = ..., reason_code: _Optional[str] = ...) -> None: ...

class ValidateSession(_message.Message):
    __slots__ = ("session", "top_k")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    TOP_K_FIELD_NUMBER: _ClassVar[int]
    session: str
    top_k: int
    def __init__(self, session: _Optional[str] = ..., top_k: _Optional[int] = ...) -> None: ...

class Validated(_message.Message):
    __slots__ = ("session", "step", "loss", "rows", "top_k", "accuracy", "top_k_accuracy")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    LOSS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    TOP_K_FIELD_NUMBER: _ClassVar[int]
    ACCURACY_FIELD_NUMBER: _ClassVar[int]
    TOP_K_ACCURACY_FIELD_NUMBER: _ClassVar[int]
    session: str
    step: int
    loss: float
    rows: int
    top_k: int
    accuracy: float
    top_k_accuracy: float
    def __init__(self, session: _Optional[str] = ..., step: _Optional[int] = ..., loss: _Optional[float] = ..., rows: _Optional[int] = ..., top_k: _Optional[int] = ..., accuracy: _Optional[float] = ..., top_k_accuracy: _Optional[float] = ...) -> None: ...

class AgedRecord(_message.Message):
    __slots__ = ("record", "age_s")
    RECORD_FIELD_NUMBER: _ClassVar[int]
    AGE_S_FIELD_NUMBER: _ClassVar[int]
    record: Signed
    age_s: int
    def __init__(self, record: _Optional[_Union[Signed, _Mapping]] = ..., age_s: _Optional[int] = ...) -> None: ...

class PeerRecords(_message.Message):
    __slots__ = ("records", "target", "pass_on")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    PASS_ON_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[AgedRecord]
    target: str
    pass_on: bool
    def __init__(self, records: _Optional[_Iterable[_Union[AgedRecord, _Mapping]]] = ..., target: _Optional[str] = ..., pass_on: _Optional[bool] = ...) -> None: ...

class PeerVersion(_message.Message):
    __slots__ = ("peer", "boot", "nonce", "sequence", "gone")
    PEER_FIELD_NUMBER: _ClassVar[int]
    BOOT_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    GONE_FIELD_NUMBER: _ClassVar[int]
    peer: str
    boot: int
    nonce: str
    sequence: int
    gone: bool
    def __init__(self, peer: _Optional[str] = ..., boot: _Optional[int] = ..., nonce: _Optional[str] = ..., sequence: _Optional[int] = ..., gone: _Optional[bool] = ...) -> None: ...

class PeerVersions(_message.Message):
    __slots__ = ("versions", "view", "after", "until")
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    versions: _containers.RepeatedCompositeFieldContainer[PeerVersion]
    view: str
    after: int
    until: int
    def __init__(self, versions: _Optional[_Iterable[_Union[PeerVersion, _Mapping]]] = ..., view: _Optional[str] = ..., after: _Optional[int] = ..., until: _Optional[int] = ...) -> None: ...

class CompareViews(_message.Message):
    __slots__ = ("view", "after")
    VIEW_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    view: str
    after: int
    def __init__(self, view: _Optional[str] = ..., after: _Optional[int] = ...) -> None: ...

class WantRecords(_message.Message):
    __slots__ = ("peers",)
    PEERS_FIELD_NUMBER: _ClassVar[int]
    peers: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, peers: _Optional[_Iterable[str]] = ...) -> None: ...

class FindPeers(_message.Message):
    __slots__ = ("target",)
    TARGET_FIELD_NUMBER: _ClassVar[int]
    target: str
    def __init__(self, target: _Optional[str] = ...) -> None: ...

class Probe(_message.Message):
    __slots__ = ("peer", "boot", "sequence", "addresses")
    PEER_FIELD_NUMBER: _ClassVar[int]
    BOOT_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    peer: str
    boot: int
    sequence: int
    addresses: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, peer: _Optional[str] = ..., boot: _Optional[int] = ..., sequence: _Optional[int] = ..., addresses: _Optional[_Iterable[str]] = ...) -> None: ...

class ProbeAnswer(_message.Message):
    __slots__ = ("peer",)
    PEER_FIELD_NUMBER: _ClassVar[int]
    peer: str
    def __init__(self, peer: _Optional[str] = ...) -> None: ...

class Receipt(_message.Message):
    __slots__ = ("session", "instance", "step", "receipt")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    step: int
    receipt: Signed
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., receipt: _Optional[_Union[Signed, _Mapping]] = ...) -> None: ...

class Settled(_message.Message):
    __slots__ = ("session", "epoch", "step")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    step: int
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., step: _Optional[int] = ...) -> None: ...

class Unusual(_message.Message):
    __slots__ = ("session", "instance", "step", "edge", "direction", "reason")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    EDGE_FIELD_NUMBER: _ClassVar[int]
    DIRECTION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    step: int
    edge: int
    direction: Direction
    reason: str
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., edge: _Optional[int] = ..., direction: _Optional[_Union[Direction, str]] = ..., reason: _Optional[str] = ...) -> None: ...

class Quarantined(_message.Message):
    __slots__ = ("reason", "seconds", "only_inference")
    REASON_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    ONLY_INFERENCE_FIELD_NUMBER: _ClassVar[int]
    reason: str
    seconds: float
    only_inference: bool
    def __init__(self, reason: _Optional[str] = ..., seconds: _Optional[float] = ..., only_inference: _Optional[bool] = ...) -> None: ...

class AuditTally(_message.Message):
    __slots__ = ("peer", "steps", "audited_steps", "intervals", "audited_intervals")
    PEER_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    AUDITED_STEPS_FIELD_NUMBER: _ClassVar[int]
    INTERVALS_FIELD_NUMBER: _ClassVar[int]
    AUDITED_INTERVALS_FIELD_NUMBER: _ClassVar[int]
    peer: str
    steps: int
    audited_steps: int
    intervals: int
    audited_intervals: int
    def __init__(self, peer: _Optional[str] = ..., steps: _Optional[int] = ..., audited_steps: _Optional[int] = ..., intervals: _Optional[int] = ..., audited_intervals: _Optional[int] = ...) -> None: ...

class Unaudited(_message.Message):
    __slots__ = ("obstacle", "steps")
    OBSTACLE_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    obstacle: str
    steps: int
    def __init__(self, obstacle: _Optional[str] = ..., steps: _Optional[int] = ...) -> None: ...

class Fault(_message.Message):
    __slots__ = ("peer", "reason")
    PEER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    peer: str
    reason: str
    def __init__(self, peer: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class ListCredit(_message.Message):
    __slots__ = ("entries",)
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    entries: bool
    def __init__(self, entries: _Optional[bool] = ...) -> None: ...

class Credit(_message.Message):
    __slots__ = ("peer", "flops", "passed", "quarantines")
    PEER_FIELD_NUMBER: _ClassVar[int]
    FLOPS_FIELD_NUMBER: _ClassVar[int]
    PASSED_FIELD_NUMBER: _ClassVar[int]
    QUARANTINES_FIELD_NUMBER: _ClassVar[int]
    peer: str
    flops: float
    passed: int
    quarantines: int
    def __init__(self, peer: _Optional[str] = ..., flops: _Optional[float] = ..., passed: _Optional[int] = ..., quarantines: _Optional[int] = ...) -> None: ...

class CreditList(_message.Message):
    __slots__ = ("community", "credits", "charters", "entries")
    COMMUNITY_FIELD_NUMBER: _ClassVar[int]
    CREDITS_FIELD_NUMBER: _ClassVar[int]
    CHARTERS_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    community: str
    credits: _containers.RepeatedCompositeFieldContainer[Credit]
    charters: _containers.RepeatedScalarFieldContainer[bytes]
    entries: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, community: _Optional[str] = ..., credits: _Optional[_Iterable[_Union[Credit, _Mapping]]] = ..., charters: _Optional[_Iterable[bytes]] = ..., entries: _Optional[_Iterable[bytes]] = ...) -> None: ...

class KeptTensor(_message.Message):
    __slots__ = ("edge", "direction", "sha256")
    EDGE_FIELD_NUMBER: _ClassVar[int]
    DIRECTION_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    edge: int
    direction: Direction
    sha256: str
    def __init__(self, edge: _Optional[int] = ..., direction: _Optional[_Union[Direction, str]] = ..., sha256: _Optional[str] = ...) -> None: ...

class Feed(_message.Message):
    __slots__ = ("session", "epoch", "instance", "step", "microbatch", "tensors", "keeper", "addresses", "token")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    TENSORS_FIELD_NUMBER: _ClassVar[int]
    KEEPER_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    instance: int
    step: int
    microbatch: int
    tensors: _containers.RepeatedCompositeFieldContainer[KeptTensor]
    keeper: str
    addresses: _containers.RepeatedScalarFieldContainer[str]
    token: str
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., microbatch: _Optional[int] = ..., tensors: _Optional[_Iterable[_Union[KeptTensor, _Mapping]]] = ..., keeper: _Optional[str] = ..., addresses: _Optional[_Iterable[str]] = ..., token: _Optional[str] = ...) -> None: ...

class Compare(_message.Message):
    __slots__ = ("session", "epoch", "instance", "step", "microbatch", "tensors", "keeper", "addresses", "token")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    TENSORS_FIELD_NUMBER: _ClassVar[int]
    KEEPER_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    instance: int
    step: int
    microbatch: int
    tensors: _containers.RepeatedCompositeFieldContainer[KeptTensor]
    keeper: str
    addresses: _containers.RepeatedScalarFieldContainer[str]
    token: str
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., microbatch: _Optional[int] = ..., tensors: _Optional[_Iterable[_Union[KeptTensor, _Mapping]]] = ..., keeper: _Optional[str] = ..., addresses: _Optional[_Iterable[str]] = ..., token: _Optional[str] = ...) -> None: ...

class Deviation(_message.Message):
    __slots__ = ("error", "sketch")
    ERROR_FIELD_NUMBER: _ClassVar[int]
    SKETCH_FIELD_NUMBER: _ClassVar[int]
    error: float
    sketch: _containers.RepeatedScalarFieldContainer[float]
    def __init__(self, error: _Optional[float] = ..., sketch: _Optional[_Iterable[float]] = ...) -> None: ...

class Compared(_message.Message):
    __slots__ = ("session", "instance", "step", "microbatch", "keeper", "deviations")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    KEEPER_FIELD_NUMBER: _ClassVar[int]
    DEVIATIONS_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    step: int
    microbatch: int
    keeper: str
    deviations: _containers.RepeatedCompositeFieldContainer[Deviation]
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., microbatch: _Optional[int] = ..., keeper: _Optional[str] = ..., deviations: _Optional[_Iterable[_Union[Deviation, _Mapping]]] = ...) -> None: ...

class Twin(_message.Message):
    __slots__ = ("peer", "twin")
    PEER_FIELD_NUMBER: _ClassVar[int]
    TWIN_FIELD_NUMBER: _ClassVar[int]
    peer: str
    twin: str
    def __init__(self, peer: _Optional[str] = ..., twin: _Optional[str] = ...) -> None: ...

class Replaced(_message.Message):
    __slots__ = ("session", "epoch", "instance", "lost", "by")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    instance: int
    lost: str
    by: str
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., instance: _Optional[int] = ..., lost: _Optional[str] = ..., by: _Optional[str] = ...) -> None: ...

class MicrobatchRange(_message.Message):
    __slots__ = ("first", "last")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    first: int
    last: int
    def __init__(self, first: _Optional[int] = ..., last: _Optional[int] = ...) -> None: ...

class Contribute(_message.Message):
    __slots__ = ("session", "epoch", "owner", "instance", "definition", "record", "updates", "token", "authority", "model_name", "frozen", "numeric_class")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    UPDATES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    MODEL_NAME_FIELD_NUMBER: _ClassVar[int]
    FROZEN_FIELD_NUMBER: _ClassVar[int]
    NUMERIC_CLASS_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    owner: str
    instance: int
    definition: bytes
    record: bytes
    updates: bool
    token: str
    authority: _containers.RepeatedCompositeFieldContainer[Signed]
    model_name: str
    frozen: _containers.RepeatedCompositeFieldContainer[StateRef]
    numeric_class: str
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., owner: _Optional[str] = ..., instance: _Optional[int] = ..., definition: _Optional[bytes] = ..., record: _Optional[bytes] = ..., updates: _Optional[bool] = ..., token: _Optional[str] = ..., authority: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ..., model_name: _Optional[str] = ..., frozen: _Optional[_Iterable[_Union[StateRef, _Mapping]]] = ..., numeric_class: _Optional[str] = ...) -> None: ...

class Weights(_message.Message):
    __slots__ = ("step", "version", "before", "slices")
    STEP_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    SLICES_FIELD_NUMBER: _ClassVar[int]
    step: int
    version: str
    before: str
    slices: _containers.RepeatedCompositeFieldContainer[Slice]
    def __init__(self, step: _Optional[int] = ..., version: _Optional[str] = ..., before: _Optional[str] = ..., slices: _Optional[_Iterable[_Union[Slice, _Mapping]]] = ...) -> None: ...

class Work(_message.Message):
    __slots__ = ("session", "epoch", "number", "step", "version", "weights", "sum", "compute", "repeat", "deliver", "valid_targets", "rows_token", "slices", "gpu", "gpu_failure")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    SUM_FIELD_NUMBER: _ClassVar[int]
    COMPUTE_FIELD_NUMBER: _ClassVar[int]
    REPEAT_FIELD_NUMBER: _ClassVar[int]
    DELIVER_FIELD_NUMBER: _ClassVar[int]
    VALID_TARGETS_FIELD_NUMBER: _ClassVar[int]
    ROWS_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SLICES_FIELD_NUMBER: _ClassVar[int]
    GPU_FIELD_NUMBER: _ClassVar[int]
    GPU_FAILURE_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    number: int
    step: int
    version: str
    weights: _containers.RepeatedCompositeFieldContainer[Weights]
    sum: int
    compute: _containers.RepeatedCompositeFieldContainer[MicrobatchRange]
    repeat: _containers.RepeatedCompositeFieldContainer[MicrobatchRange]
    deliver: _containers.RepeatedScalarFieldContainer[int]
    valid_targets: _containers.RepeatedCompositeFieldContainer[CostTargets]
    rows_token: str
    slices: int
    gpu: bool
    gpu_failure: str
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., number: _Optional[int] = ..., step: _Optional[int] = ..., version: _Optional[str] = ..., weights: _Optional[_Iterable[_Union[Weights, _Mapping]]] = ..., sum: _Optional[int] = ..., compute: _Optional[_Iterable[_Union[MicrobatchRange, _Mapping]]] = ..., repeat: _Optional[_Iterable[_Union[MicrobatchRange, _Mapping]]] = ..., deliver: _Optional[_Iterable[int]] = ..., valid_targets: _Optional[_Iterable[_Union[CostTargets, _Mapping]]] = ..., rows_token: _Optional[str] = ..., slices: _Optional[int] = ..., gpu: _Optional[bool] = ..., gpu_failure: _Optional[str] = ...) -> None: ...

class Computed(_message.Message):
    __slots__ = ("microbatch", "losses", "squares", "finite", "seconds", "gpu")
    MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    LOSSES_FIELD_NUMBER: _ClassVar[int]
    SQUARES_FIELD_NUMBER: _ClassVar[int]
    FINITE_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    GPU_FIELD_NUMBER: _ClassVar[int]
    microbatch: int
    losses: _containers.RepeatedScalarFieldContainer[float]
    squares: _containers.RepeatedScalarFieldContainer[float]
    finite: bool
    seconds: float
    gpu: bool
    def __init__(self, microbatch: _Optional[int] = ..., losses: _Optional[_Iterable[float]] = ..., squares: _Optional[_Iterable[float]] = ..., finite: _Optional[bool] = ..., seconds: _Optional[float] = ..., gpu: _Optional[bool] = ...) -> None: ...

class Sum(_message.Message):
    __slots__ = ("number", "microbatches", "slices", "receipt")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    MICROBATCHES_FIELD_NUMBER: _ClassVar[int]
    SLICES_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    number: int
    microbatches: _containers.RepeatedCompositeFieldContainer[MicrobatchRange]
    slices: _containers.RepeatedCompositeFieldContainer[Slice]
    receipt: _containers.RepeatedCompositeFieldContainer[Signed]
    def __init__(self, number: _Optional[int] = ..., microbatches: _Optional[_Iterable[_Union[MicrobatchRange, _Mapping]]] = ..., slices: _Optional[_Iterable[_Union[Slice, _Mapping]]] = ..., receipt: _Optional[_Iterable[_Union[Signed, _Mapping]]] = ...) -> None: ...

class StepContribution(_message.Message):
    __slots__ = ("step", "number", "computed", "sums")
    STEP_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    COMPUTED_FIELD_NUMBER: _ClassVar[int]
    SUMS_FIELD_NUMBER: _ClassVar[int]
    step: int
    number: int
    computed: _containers.RepeatedCompositeFieldContainer[Computed]
    sums: _containers.RepeatedCompositeFieldContainer[Sum]
    def __init__(self, step: _Optional[int] = ..., number: _Optional[int] = ..., computed: _Optional[_Iterable[_Union[Computed, _Mapping]]] = ..., sums: _Optional[_Iterable[_Union[Sum, _Mapping]]] = ...) -> None: ...

class Contribution(_message.Message):
    __slots__ = ("session", "epoch", "number", "version", "steps", "threads", "refusal", "missing_bytes", "instance", "gpu_lanes", "gpu_failure")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    THREADS_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    MISSING_BYTES_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    GPU_LANES_FIELD_NUMBER: _ClassVar[int]
    GPU_FAILURE_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    number: int
    version: str
    steps: _containers.RepeatedCompositeFieldContainer[StepContribution]
    threads: int
    refusal: str
    missing_bytes: int
    instance: int
    gpu_lanes: int
    gpu_failure: str
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., number: _Optional[int] = ..., version: _Optional[str] = ..., steps: _Optional[_Iterable[_Union[StepContribution, _Mapping]]] = ..., threads: _Optional[int] = ..., refusal: _Optional[str] = ..., missing_bytes: _Optional[int] = ..., instance: _Optional[int] = ..., gpu_lanes: _Optional[int] = ..., gpu_failure: _Optional[str] = ...) -> None: ...

class Gather(_message.Message):
    __slots__ = ("session", "epoch", "instance", "step", "summands", "complete", "slices", "loss")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    SUMMANDS_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_FIELD_NUMBER: _ClassVar[int]
    SLICES_FIELD_NUMBER: _ClassVar[int]
    LOSS_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    instance: int
    step: int
    summands: _containers.RepeatedCompositeFieldContainer[Summand]
    complete: bool
    slices: int
    loss: float
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., summands: _Optional[_Iterable[_Union[Summand, _Mapping]]] = ..., complete: _Optional[bool] = ..., slices: _Optional[int] = ..., loss: _Optional[float] = ...) -> None: ...

class Published(_message.Message):
    __slots__ = ("session", "instance", "step", "version", "weights", "grad_scale", "not_finite", "metrics", "update_s", "loss", "earlier")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    GRAD_SCALE_FIELD_NUMBER: _ClassVar[int]
    NOT_FINITE_FIELD_NUMBER: _ClassVar[int]
    METRICS_FIELD_NUMBER: _ClassVar[int]
    UPDATE_S_FIELD_NUMBER: _ClassVar[int]
    LOSS_FIELD_NUMBER: _ClassVar[int]
    EARLIER_FIELD_NUMBER: _ClassVar[int]
    session: str
    instance: int
    step: int
    version: str
    weights: _containers.RepeatedCompositeFieldContainer[Weights]
    grad_scale: float
    not_finite: _containers.RepeatedScalarFieldContainer[str]
    metrics: _containers.RepeatedCompositeFieldContainer[MetricValue]
    update_s: float
    loss: float
    earlier: str
    def __init__(self, session: _Optional[str] = ..., instance: _Optional[int] = ..., step: _Optional[int] = ..., version: _Optional[str] = ..., weights: _Optional[_Iterable[_Union[Weights, _Mapping]]] = ..., grad_scale: _Optional[float] = ..., not_finite: _Optional[_Iterable[str]] = ..., metrics: _Optional[_Iterable[_Union[MetricValue, _Mapping]]] = ..., update_s: _Optional[float] = ..., loss: _Optional[float] = ..., earlier: _Optional[str] = ...) -> None: ...

class ContributorState(_message.Message):
    __slots__ = ("session", "state", "computes", "second_updater")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    COMPUTES_FIELD_NUMBER: _ClassVar[int]
    SECOND_UPDATER_FIELD_NUMBER: _ClassVar[int]
    session: str
    state: str
    computes: bool
    second_updater: str
    def __init__(self, session: _Optional[str] = ..., state: _Optional[str] = ..., computes: _Optional[bool] = ..., second_updater: _Optional[str] = ...) -> None: ...

class Slice(_message.Message):
    __slots__ = ("sha256", "size_bytes")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    size_bytes: int
    def __init__(self, sha256: _Optional[str] = ..., size_bytes: _Optional[int] = ...) -> None: ...

class Summand(_message.Message):
    __slots__ = ("slice", "sha256", "microbatches", "digest")
    SLICE_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    MICROBATCHES_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    slice: int
    sha256: str
    microbatches: _containers.RepeatedCompositeFieldContainer[MicrobatchRange]
    digest: str
    def __init__(self, slice: _Optional[int] = ..., sha256: _Optional[str] = ..., microbatches: _Optional[_Iterable[_Union[MicrobatchRange, _Mapping]]] = ..., digest: _Optional[str] = ...) -> None: ...

class Transfer(_message.Message):
    __slots__ = ("number", "step", "object", "peer", "token", "grant")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    PEER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    GRANT_FIELD_NUMBER: _ClassVar[int]
    number: int
    step: int
    object: Slice
    peer: Neighbour
    token: str
    grant: str
    def __init__(self, number: _Optional[int] = ..., step: _Optional[int] = ..., object: _Optional[_Union[Slice, _Mapping]] = ..., peer: _Optional[_Union[Neighbour, _Mapping]] = ..., token: _Optional[str] = ..., grant: _Optional[str] = ...) -> None: ...

class Addition(_message.Message):
    __slots__ = ("number", "step", "slices", "summands")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    SLICES_FIELD_NUMBER: _ClassVar[int]
    SUMMANDS_FIELD_NUMBER: _ClassVar[int]
    number: int
    step: int
    slices: int
    summands: _containers.RepeatedCompositeFieldContainer[Summand]
    def __init__(self, number: _Optional[int] = ..., step: _Optional[int] = ..., slices: _Optional[int] = ..., summands: _Optional[_Iterable[_Union[Summand, _Mapping]]] = ...) -> None: ...

class Comparison(_message.Message):
    __slots__ = ("number", "step", "claimed", "own", "loss")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    CLAIMED_FIELD_NUMBER: _ClassVar[int]
    OWN_FIELD_NUMBER: _ClassVar[int]
    LOSS_FIELD_NUMBER: _ClassVar[int]
    number: int
    step: int
    claimed: _containers.RepeatedCompositeFieldContainer[Summand]
    own: _containers.RepeatedCompositeFieldContainer[Slice]
    loss: float
    def __init__(self, number: _Optional[int] = ..., step: _Optional[int] = ..., claimed: _Optional[_Iterable[_Union[Summand, _Mapping]]] = ..., own: _Optional[_Iterable[_Union[Slice, _Mapping]]] = ..., loss: _Optional[float] = ...) -> None: ...

class Exchange(_message.Message):
    __slots__ = ("session", "epoch", "number", "send", "get", "add", "unused", "compare")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    SEND_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    UNUSED_FIELD_NUMBER: _ClassVar[int]
    COMPARE_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    number: int
    send: _containers.RepeatedCompositeFieldContainer[Transfer]
    get: _containers.RepeatedCompositeFieldContainer[Transfer]
    add: _containers.RepeatedCompositeFieldContainer[Addition]
    unused: _containers.RepeatedScalarFieldContainer[str]
    compare: _containers.RepeatedCompositeFieldContainer[Comparison]
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., number: _Optional[int] = ..., send: _Optional[_Iterable[_Union[Transfer, _Mapping]]] = ..., get: _Optional[_Iterable[_Union[Transfer, _Mapping]]] = ..., add: _Optional[_Iterable[_Union[Addition, _Mapping]]] = ..., unused: _Optional[_Iterable[str]] = ..., compare: _Optional[_Iterable[_Union[Comparison, _Mapping]]] = ...) -> None: ...

class Outcome(_message.Message):
    __slots__ = ("number", "failure", "total", "unusable", "distance")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    UNUSABLE_FIELD_NUMBER: _ClassVar[int]
    DISTANCE_FIELD_NUMBER: _ClassVar[int]
    number: int
    failure: str
    total: _containers.RepeatedCompositeFieldContainer[Slice]
    unusable: _containers.RepeatedScalarFieldContainer[int]
    distance: float
    def __init__(self, number: _Optional[int] = ..., failure: _Optional[str] = ..., total: _Optional[_Iterable[_Union[Slice, _Mapping]]] = ..., unusable: _Optional[_Iterable[int]] = ..., distance: _Optional[float] = ...) -> None: ...

class Exchanged(_message.Message):
    __slots__ = ("session", "epoch", "outcomes")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    OUTCOMES_FIELD_NUMBER: _ClassVar[int]
    session: str
    epoch: int
    outcomes: _containers.RepeatedCompositeFieldContainer[Outcome]
    def __init__(self, session: _Optional[str] = ..., epoch: _Optional[int] = ..., outcomes: _Optional[_Iterable[_Union[Outcome, _Mapping]]] = ...) -> None: ...

class WantedObject(_message.Message):
    __slots__ = ("sha256", "offsets")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    offsets: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, sha256: _Optional[str] = ..., offsets: _Optional[_Iterable[int]] = ...) -> None: ...

class CachedWeights(_message.Message):
    __slots__ = ("secret", "objects", "wanted")
    SECRET_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    WANTED_FIELD_NUMBER: _ClassVar[int]
    secret: bytes
    objects: _containers.RepeatedScalarFieldContainer[str]
    wanted: _containers.RepeatedCompositeFieldContainer[WantedObject]
    def __init__(self, secret: _Optional[bytes] = ..., objects: _Optional[_Iterable[str]] = ..., wanted: _Optional[_Iterable[_Union[WantedObject, _Mapping]]] = ...) -> None: ...

class FetchPiece(_message.Message):
    __slots__ = ("sha256", "offset", "size_bytes", "digest", "source", "addresses", "token")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    offset: int
    size_bytes: int
    digest: str
    source: str
    addresses: _containers.RepeatedScalarFieldContainer[str]
    token: str
    def __init__(self, sha256: _Optional[str] = ..., offset: _Optional[int] = ..., size_bytes: _Optional[int] = ..., digest: _Optional[str] = ..., source: _Optional[str] = ..., addresses: _Optional[_Iterable[str]] = ..., token: _Optional[str] = ...) -> None: ...

class PieceFetched(_message.Message):
    __slots__ = ("sha256", "offset", "source", "failure")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    offset: int
    source: str
    failure: str
    def __init__(self, sha256: _Optional[str] = ..., offset: _Optional[int] = ..., source: _Optional[str] = ..., failure: _Optional[str] = ...) -> None: ...

class NotPassed(_message.Message):
    __slots__ = ("objects",)
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    objects: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, objects: _Optional[_Iterable[str]] = ...) -> None: ...

class Document(_message.Message):
    __slots__ = ("json", "single_copy")
    JSON_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    json: bytes
    single_copy: bool
    def __init__(self, json: _Optional[bytes] = ..., single_copy: _Optional[bool] = ...) -> None: ...

class ChangePerson(_message.Message):
    __slots__ = ("action", "name", "key_sha256", "invite", "person", "by", "seen")
    ACTION_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_SHA256_FIELD_NUMBER: _ClassVar[int]
    INVITE_FIELD_NUMBER: _ClassVar[int]
    PERSON_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    action: str
    name: str
    key_sha256: str
    invite: str
    person: str
    by: str
    seen: int
    def __init__(self, action: _Optional[str] = ..., name: _Optional[str] = ..., key_sha256: _Optional[str] = ..., invite: _Optional[str] = ..., person: _Optional[str] = ..., by: _Optional[str] = ..., seen: _Optional[int] = ...) -> None: ...

class ListPeople(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Reader(_message.Message):
    __slots__ = ("trusted", "person")
    TRUSTED_FIELD_NUMBER: _ClassVar[int]
    PERSON_FIELD_NUMBER: _ClassVar[int]
    trusted: bool
    person: str
    def __init__(self, trusted: _Optional[bool] = ..., person: _Optional[str] = ...) -> None: ...

class ListPersonalKeys(_message.Message):
    __slots__ = ("reader", "position")
    READER_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    reader: Reader
    position: int
    def __init__(self, reader: _Optional[_Union[Reader, _Mapping]] = ..., position: _Optional[int] = ...) -> None: ...

class LendMachine(_message.Message):
    __slots__ = ("key", "join_key")
    KEY_FIELD_NUMBER: _ClassVar[int]
    JOIN_KEY_FIELD_NUMBER: _ClassVar[int]
    key: str
    join_key: str
    def __init__(self, key: _Optional[str] = ..., join_key: _Optional[str] = ...) -> None: ...

class DecideMachine(_message.Message):
    __slots__ = ("key", "machine", "own", "seen")
    KEY_FIELD_NUMBER: _ClassVar[int]
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    OWN_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    key: str
    machine: str
    own: bool
    seen: str
    def __init__(self, key: _Optional[str] = ..., machine: _Optional[str] = ..., own: _Optional[bool] = ..., seen: _Optional[str] = ...) -> None: ...

class ListOwnMachines(_message.Message):
    __slots__ = ("key",)
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: str
    def __init__(self, key: _Optional[str] = ...) -> None: ...

class ProposeMachine(_message.Message):
    __slots__ = ("machine", "name", "seen")
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    machine: str
    name: str
    seen: str
    def __init__(self, machine: _Optional[str] = ..., name: _Optional[str] = ..., seen: _Optional[str] = ...) -> None: ...

class ListMachines(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MachineInfo(_message.Message):
    __slots__ = ("machine", "name", "connected", "trusted", "owner", "proposed_to", "seen", "copy")
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    TRUSTED_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    PROPOSED_TO_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    COPY_FIELD_NUMBER: _ClassVar[int]
    machine: str
    name: str
    connected: bool
    trusted: bool
    owner: str
    proposed_to: str
    seen: str
    copy: str
    def __init__(self, machine: _Optional[str] = ..., name: _Optional[str] = ..., connected: _Optional[bool] = ..., trusted: _Optional[bool] = ..., owner: _Optional[str] = ..., proposed_to: _Optional[str] = ..., seen: _Optional[str] = ..., copy: _Optional[str] = ...) -> None: ...

class MachineList(_message.Message):
    __slots__ = ("machines", "single_copy", "outcome", "by")
    MACHINES_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    machines: _containers.RepeatedCompositeFieldContainer[MachineInfo]
    single_copy: bool
    outcome: str
    by: str
    def __init__(self, machines: _Optional[_Iterable[_Union[MachineInfo, _Mapping]]] = ..., single_copy: _Optional[bool] = ..., outcome: _Optional[str] = ..., by: _Optional[str] = ...) -> None: ...

class AnnounceGateway(_message.Message):
    __slots__ = ("url", "public", "server")
    URL_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_FIELD_NUMBER: _ClassVar[int]
    SERVER_FIELD_NUMBER: _ClassVar[int]
    url: str
    public: bool
    server: str
    def __init__(self, url: _Optional[str] = ..., public: _Optional[bool] = ..., server: _Optional[str] = ...) -> None: ...

class PersonInfo(_message.Message):
    __slots__ = ("person", "name", "key_sha256", "added_unix_s", "named", "machines", "flops", "link", "unconfirmed", "organizer", "questions", "seen")
    PERSON_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_SHA256_FIELD_NUMBER: _ClassVar[int]
    ADDED_UNIX_S_FIELD_NUMBER: _ClassVar[int]
    NAMED_FIELD_NUMBER: _ClassVar[int]
    MACHINES_FIELD_NUMBER: _ClassVar[int]
    FLOPS_FIELD_NUMBER: _ClassVar[int]
    LINK_FIELD_NUMBER: _ClassVar[int]
    UNCONFIRMED_FIELD_NUMBER: _ClassVar[int]
    ORGANIZER_FIELD_NUMBER: _ClassVar[int]
    QUESTIONS_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    person: str
    name: str
    key_sha256: str
    added_unix_s: float
    named: bool
    machines: int
    flops: float
    link: str
    unconfirmed: bool
    organizer: bool
    questions: Privacy
    seen: int
    def __init__(self, person: _Optional[str] = ..., name: _Optional[str] = ..., key_sha256: _Optional[str] = ..., added_unix_s: _Optional[float] = ..., named: _Optional[bool] = ..., machines: _Optional[int] = ..., flops: _Optional[float] = ..., link: _Optional[str] = ..., unconfirmed: _Optional[bool] = ..., organizer: _Optional[bool] = ..., questions: _Optional[_Union[Privacy, _Mapping]] = ..., seen: _Optional[int] = ...) -> None: ...

class PersonList(_message.Message):
    __slots__ = ("people", "url", "voting", "standby_urls", "preempts", "links", "server_urls", "single_copy", "position", "outcome", "by")
    PEOPLE_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    VOTING_FIELD_NUMBER: _ClassVar[int]
    STANDBY_URLS_FIELD_NUMBER: _ClassVar[int]
    PREEMPTS_FIELD_NUMBER: _ClassVar[int]
    LINKS_FIELD_NUMBER: _ClassVar[int]
    SERVER_URLS_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    people: _containers.RepeatedCompositeFieldContainer[PersonInfo]
    url: str
    voting: bool
    standby_urls: _containers.RepeatedScalarFieldContainer[str]
    preempts: bool
    links: _containers.RepeatedScalarFieldContainer[str]
    server_urls: _containers.RepeatedScalarFieldContainer[str]
    single_copy: bool
    position: int
    outcome: str
    by: str
    def __init__(self, people: _Optional[_Iterable[_Union[PersonInfo, _Mapping]]] = ..., url: _Optional[str] = ..., voting: _Optional[bool] = ..., standby_urls: _Optional[_Iterable[str]] = ..., preempts: _Optional[bool] = ..., links: _Optional[_Iterable[str]] = ..., server_urls: _Optional[_Iterable[str]] = ..., single_copy: _Optional[bool] = ..., position: _Optional[int] = ..., outcome: _Optional[str] = ..., by: _Optional[str] = ...) -> None: ...

class CreateJoinLink(_message.Message):
    __slots__ = ("secret_sha256", "uses", "valid_s")
    SECRET_SHA256_FIELD_NUMBER: _ClassVar[int]
    USES_FIELD_NUMBER: _ClassVar[int]
    VALID_S_FIELD_NUMBER: _ClassVar[int]
    secret_sha256: str
    uses: int
    valid_s: float
    def __init__(self, secret_sha256: _Optional[str] = ..., uses: _Optional[int] = ..., valid_s: _Optional[float] = ...) -> None: ...

class ListJoinLinks(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RevokeJoinLink(_message.Message):
    __slots__ = ("link", "people", "unconfirmed", "by", "seen")
    LINK_FIELD_NUMBER: _ClassVar[int]
    PEOPLE_FIELD_NUMBER: _ClassVar[int]
    UNCONFIRMED_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    link: str
    people: bool
    unconfirmed: bool
    by: str
    seen: int
    def __init__(self, link: _Optional[str] = ..., people: _Optional[bool] = ..., unconfirmed: _Optional[bool] = ..., by: _Optional[str] = ..., seen: _Optional[int] = ...) -> None: ...

class JoinLinkInfo(_message.Message):
    __slots__ = ("link", "uses", "joined", "until_unix_s", "revoked", "seen")
    LINK_FIELD_NUMBER: _ClassVar[int]
    USES_FIELD_NUMBER: _ClassVar[int]
    JOINED_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_S_FIELD_NUMBER: _ClassVar[int]
    REVOKED_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    link: str
    uses: int
    joined: int
    until_unix_s: float
    revoked: bool
    seen: int
    def __init__(self, link: _Optional[str] = ..., uses: _Optional[int] = ..., joined: _Optional[int] = ..., until_unix_s: _Optional[float] = ..., revoked: _Optional[bool] = ..., seen: _Optional[int] = ...) -> None: ...

class JoinLinkList(_message.Message):
    __slots__ = ("links", "url", "unix_s", "single_copy", "outcome", "by")
    LINKS_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    UNIX_S_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    links: _containers.RepeatedCompositeFieldContainer[JoinLinkInfo]
    url: str
    unix_s: float
    single_copy: bool
    outcome: str
    by: str
    def __init__(self, links: _Optional[_Iterable[_Union[JoinLinkInfo, _Mapping]]] = ..., url: _Optional[str] = ..., unix_s: _Optional[float] = ..., single_copy: _Optional[bool] = ..., outcome: _Optional[str] = ..., by: _Optional[str] = ...) -> None: ...

class JoinByLink(_message.Message):
    __slots__ = ("secret", "key", "name", "check_only")
    SECRET_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    CHECK_ONLY_FIELD_NUMBER: _ClassVar[int]
    secret: str
    key: str
    name: str
    check_only: bool
    def __init__(self, secret: _Optional[str] = ..., key: _Optional[str] = ..., name: _Optional[str] = ..., check_only: _Optional[bool] = ...) -> None: ...

class GetProfile(_message.Message):
    __slots__ = ("key",)
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: str
    def __init__(self, key: _Optional[str] = ...) -> None: ...

class OpenQuestions(_message.Message):
    __slots__ = ("key", "opened")
    KEY_FIELD_NUMBER: _ClassVar[int]
    OPENED_FIELD_NUMBER: _ClassVar[int]
    key: str
    opened: bool
    def __init__(self, key: _Optional[str] = ..., opened: _Optional[bool] = ...) -> None: ...

class SetConsent(_message.Message):
    __slots__ = ("key", "named")
    KEY_FIELD_NUMBER: _ClassVar[int]
    NAMED_FIELD_NUMBER: _ClassVar[int]
    key: str
    named: bool
    def __init__(self, key: _Optional[str] = ..., named: _Optional[bool] = ...) -> None: ...

class SubmitExamples(_message.Message):
    __slots__ = ("key", "examples", "edited", "ids_only", "seen")
    KEY_FIELD_NUMBER: _ClassVar[int]
    EXAMPLES_FIELD_NUMBER: _ClassVar[int]
    EDITED_FIELD_NUMBER: _ClassVar[int]
    IDS_ONLY_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    key: str
    examples: _containers.RepeatedScalarFieldContainer[bytes]
    edited: str
    ids_only: bool
    seen: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, key: _Optional[str] = ..., examples: _Optional[_Iterable[bytes]] = ..., edited: _Optional[str] = ..., ids_only: _Optional[bool] = ..., seen: _Optional[_Iterable[str]] = ...) -> None: ...

class WithdrawExamples(_message.Message):
    __slots__ = ("key", "submissions", "everything", "seen", "canceled")
    KEY_FIELD_NUMBER: _ClassVar[int]
    SUBMISSIONS_FIELD_NUMBER: _ClassVar[int]
    EVERYTHING_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    CANCELED_FIELD_NUMBER: _ClassVar[int]
    key: str
    submissions: _containers.RepeatedScalarFieldContainer[str]
    everything: bool
    seen: int
    canceled: bool
    def __init__(self, key: _Optional[str] = ..., submissions: _Optional[_Iterable[str]] = ..., everything: _Optional[bool] = ..., seen: _Optional[int] = ..., canceled: _Optional[bool] = ...) -> None: ...

class ListSubmissions(_message.Message):
    __slots__ = ("key", "before", "documents", "ids")
    KEY_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    DOCUMENTS_FIELD_NUMBER: _ClassVar[int]
    IDS_FIELD_NUMBER: _ClassVar[int]
    key: str
    before: int
    documents: bool
    ids: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, key: _Optional[str] = ..., before: _Optional[int] = ..., documents: _Optional[bool] = ..., ids: _Optional[_Iterable[str]] = ...) -> None: ...

class ReviewSubmission(_message.Message):
    __slots__ = ("key", "submission", "approve", "after", "reason", "documents", "seen_at", "private")
    KEY_FIELD_NUMBER: _ClassVar[int]
    SUBMISSION_FIELD_NUMBER: _ClassVar[int]
    APPROVE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    DOCUMENTS_FIELD_NUMBER: _ClassVar[int]
    SEEN_AT_FIELD_NUMBER: _ClassVar[int]
    PRIVATE_FIELD_NUMBER: _ClassVar[int]
    key: str
    submission: str
    approve: bool
    after: int
    reason: str
    documents: bool
    seen_at: int
    private: bool
    def __init__(self, key: _Optional[str] = ..., submission: _Optional[str] = ..., approve: _Optional[bool] = ..., after: _Optional[int] = ..., reason: _Optional[str] = ..., documents: _Optional[bool] = ..., seen_at: _Optional[int] = ..., private: _Optional[bool] = ...) -> None: ...

class ListApproved(_message.Message):
    __slots__ = ("after", "position")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    after: int
    position: int
    def __init__(self, after: _Optional[int] = ..., position: _Optional[int] = ...) -> None: ...

class ApprovedExample(_message.Message):
    __slots__ = ("submission", "number", "split", "text", "unix_s")
    SUBMISSION_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    SPLIT_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    UNIX_S_FIELD_NUMBER: _ClassVar[int]
    submission: str
    number: int
    split: str
    text: bytes
    unix_s: float
    def __init__(self, submission: _Optional[str] = ..., number: _Optional[int] = ..., split: _Optional[str] = ..., text: _Optional[bytes] = ..., unix_s: _Optional[float] = ...) -> None: ...

class ApprovedList(_message.Message):
    __slots__ = ("examples", "position", "version", "pending", "held_out_questions")
    EXAMPLES_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    HELD_OUT_QUESTIONS_FIELD_NUMBER: _ClassVar[int]
    examples: _containers.RepeatedCompositeFieldContainer[ApprovedExample]
    position: int
    version: int
    pending: int
    held_out_questions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, examples: _Optional[_Iterable[_Union[ApprovedExample, _Mapping]]] = ..., position: _Optional[int] = ..., version: _Optional[int] = ..., pending: _Optional[int] = ..., held_out_questions: _Optional[_Iterable[str]] = ...) -> None: ...

class RecordDataset(_message.Message):
    __slots__ = ("dataset", "version", "position", "held_out", "questions", "documents")
    DATASET_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    HELD_OUT_FIELD_NUMBER: _ClassVar[int]
    QUESTIONS_FIELD_NUMBER: _ClassVar[int]
    DOCUMENTS_FIELD_NUMBER: _ClassVar[int]
    dataset: str
    version: int
    position: int
    held_out: _containers.RepeatedScalarFieldContainer[str]
    questions: _containers.RepeatedScalarFieldContainer[str]
    documents: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, dataset: _Optional[str] = ..., version: _Optional[int] = ..., position: _Optional[int] = ..., held_out: _Optional[_Iterable[str]] = ..., questions: _Optional[_Iterable[str]] = ..., documents: _Optional[_Iterable[str]] = ...) -> None: ...

class FreezeCandidate(_message.Message):
    __slots__ = ("session", "step", "release", "quota")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    session: str
    step: int
    release: str
    quota: int
    def __init__(self, session: _Optional[str] = ..., step: _Optional[int] = ..., release: _Optional[str] = ..., quota: _Optional[int] = ...) -> None: ...

class OpenVote(_message.Message):
    __slots__ = ("candidate", "quota", "training")
    CANDIDATE_FIELD_NUMBER: _ClassVar[int]
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    TRAINING_FIELD_NUMBER: _ClassVar[int]
    candidate: str
    quota: int
    training: int
    def __init__(self, candidate: _Optional[str] = ..., quota: _Optional[int] = ..., training: _Optional[int] = ...) -> None: ...

class CloseVote(_message.Message):
    __slots__ = ("vote",)
    VOTE_FIELD_NUMBER: _ClassVar[int]
    vote: int
    def __init__(self, vote: _Optional[int] = ...) -> None: ...

class GetTraining(_message.Message):
    __slots__ = ("overview", "measure")
    OVERVIEW_FIELD_NUMBER: _ClassVar[int]
    MEASURE_FIELD_NUMBER: _ClassVar[int]
    overview: bool
    measure: bool
    def __init__(self, overview: _Optional[bool] = ..., measure: _Optional[bool] = ...) -> None: ...

class RequestTraining(_message.Message):
    __slots__ = ("id", "home_links", "seen")
    ID_FIELD_NUMBER: _ClassVar[int]
    HOME_LINKS_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    id: str
    home_links: bool
    seen: str
    def __init__(self, id: _Optional[str] = ..., home_links: _Optional[bool] = ..., seen: _Optional[str] = ...) -> None: ...

class CancelTraining(_message.Message):
    __slots__ = ("training", "seen")
    TRAINING_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    training: int
    seen: str
    def __init__(self, training: _Optional[int] = ..., seen: _Optional[str] = ...) -> None: ...

class ReportTraining(_message.Message):
    __slots__ = ("training", "session", "reason_code", "reason")
    TRAINING_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    REASON_CODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    training: int
    session: str
    reason_code: str
    reason: str
    def __init__(self, training: _Optional[int] = ..., session: _Optional[str] = ..., reason_code: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class GetTally(_message.Message):
    __slots__ = ("vote", "key", "ballots")
    VOTE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    BALLOTS_FIELD_NUMBER: _ClassVar[int]
    vote: int
    key: str
    ballots: bool
    def __init__(self, vote: _Optional[int] = ..., key: _Optional[str] = ..., ballots: _Optional[bool] = ...) -> None: ...

class PrepareBallot(_message.Message):
    __slots__ = ("key", "question")
    KEY_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    key: str
    question: str
    def __init__(self, key: _Optional[str] = ..., question: _Optional[str] = ...) -> None: ...

class BallotPrepared(_message.Message):
    __slots__ = ("vote", "candidate", "current", "question", "prompt", "passages", "context")
    VOTE_FIELD_NUMBER: _ClassVar[int]
    CANDIDATE_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    PROMPT_FIELD_NUMBER: _ClassVar[int]
    PASSAGES_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    vote: int
    candidate: str
    current: str
    question: str
    prompt: bytes
    passages: _containers.RepeatedScalarFieldContainer[str]
    context: bytes
    def __init__(self, vote: _Optional[int] = ..., candidate: _Optional[str] = ..., current: _Optional[str] = ..., question: _Optional[str] = ..., prompt: _Optional[bytes] = ..., passages: _Optional[_Iterable[str]] = ..., context: _Optional[bytes] = ...) -> None: ...

class CastBallot(_message.Message):
    __slots__ = ("key", "vote", "receipt", "question", "pick", "candidate")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VOTE_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    PICK_FIELD_NUMBER: _ClassVar[int]
    CANDIDATE_FIELD_NUMBER: _ClassVar[int]
    key: str
    vote: int
    receipt: str
    question: str
    pick: str
    candidate: str
    def __init__(self, key: _Optional[str] = ..., vote: _Optional[int] = ..., receipt: _Optional[str] = ..., question: _Optional[str] = ..., pick: _Optional[str] = ..., candidate: _Optional[str] = ...) -> None: ...

class GetProvenance(_message.Message):
    __slots__ = ("release", "promoted_only")
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    PROMOTED_ONLY_FIELD_NUMBER: _ClassVar[int]
    release: str
    promoted_only: bool
    def __init__(self, release: _Optional[str] = ..., promoted_only: _Optional[bool] = ...) -> None: ...

class AddDocument(_message.Message):
    __slots__ = ("text", "by", "reader", "date", "replaces", "seen")
    TEXT_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    DATE_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    text: bytes
    by: str
    reader: int
    date: str
    replaces: str
    seen: int
    def __init__(self, text: _Optional[bytes] = ..., by: _Optional[str] = ..., reader: _Optional[int] = ..., date: _Optional[str] = ..., replaces: _Optional[str] = ..., seen: _Optional[int] = ...) -> None: ...

class UploadDocument(_message.Message):
    __slots__ = ("key", "text", "date", "reader", "replaces", "seen")
    KEY_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    DATE_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    key: str
    text: bytes
    date: str
    reader: int
    replaces: str
    seen: int
    def __init__(self, key: _Optional[str] = ..., text: _Optional[bytes] = ..., date: _Optional[str] = ..., reader: _Optional[int] = ..., replaces: _Optional[str] = ..., seen: _Optional[int] = ...) -> None: ...

class ListDocuments(_message.Message):
    __slots__ = ("revision", "after")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    revision: str
    after: int
    def __init__(self, revision: _Optional[str] = ..., after: _Optional[int] = ...) -> None: ...

class DocumentInfo(_message.Message):
    __slots__ = ("id", "number", "name", "source_sha256", "passages", "size_bytes", "unix_s", "uploaded", "date", "reader", "keeps_addressing", "added_as", "lineage", "seen", "distinct_name")
    ID_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SOURCE_SHA256_FIELD_NUMBER: _ClassVar[int]
    PASSAGES_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    UNIX_S_FIELD_NUMBER: _ClassVar[int]
    UPLOADED_FIELD_NUMBER: _ClassVar[int]
    DATE_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    KEEPS_ADDRESSING_FIELD_NUMBER: _ClassVar[int]
    ADDED_AS_FIELD_NUMBER: _ClassVar[int]
    LINEAGE_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    DISTINCT_NAME_FIELD_NUMBER: _ClassVar[int]
    id: str
    number: int
    name: str
    source_sha256: str
    passages: int
    size_bytes: int
    unix_s: float
    uploaded: bool
    date: str
    reader: int
    keeps_addressing: bool
    added_as: str
    lineage: str
    seen: int
    distinct_name: str
    def __init__(self, id: _Optional[str] = ..., number: _Optional[int] = ..., name: _Optional[str] = ..., source_sha256: _Optional[str] = ..., passages: _Optional[int] = ..., size_bytes: _Optional[int] = ..., unix_s: _Optional[float] = ..., uploaded: _Optional[bool] = ..., date: _Optional[str] = ..., reader: _Optional[int] = ..., keeps_addressing: _Optional[bool] = ..., added_as: _Optional[str] = ..., lineage: _Optional[str] = ..., seen: _Optional[int] = ..., distinct_name: _Optional[str] = ...) -> None: ...

class DocumentList(_message.Message):
    __slots__ = ("revision", "documents", "more", "trusted_only", "encoder", "encoder_off", "community", "instructions", "has_versions")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    DOCUMENTS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    TRUSTED_ONLY_FIELD_NUMBER: _ClassVar[int]
    ENCODER_FIELD_NUMBER: _ClassVar[int]
    ENCODER_OFF_FIELD_NUMBER: _ClassVar[int]
    COMMUNITY_FIELD_NUMBER: _ClassVar[int]
    INSTRUCTIONS_FIELD_NUMBER: _ClassVar[int]
    HAS_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    revision: str
    documents: _containers.RepeatedCompositeFieldContainer[DocumentInfo]
    more: bool
    trusted_only: bool
    encoder: str
    encoder_off: bool
    community: str
    instructions: str
    has_versions: bool
    def __init__(self, revision: _Optional[str] = ..., documents: _Optional[_Iterable[_Union[DocumentInfo, _Mapping]]] = ..., more: _Optional[bool] = ..., trusted_only: _Optional[bool] = ..., encoder: _Optional[str] = ..., encoder_off: _Optional[bool] = ..., community: _Optional[str] = ..., instructions: _Optional[str] = ..., has_versions: _Optional[bool] = ...) -> None: ...

class ReadDocuments(_message.Message):
    __slots__ = ("ids",)
    IDS_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, ids: _Optional[_Iterable[str]] = ...) -> None: ...

class DocumentTexts(_message.Message):
    __slots__ = ("texts",)
    TEXTS_FIELD_NUMBER: _ClassVar[int]
    texts: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, texts: _Optional[_Iterable[bytes]] = ...) -> None: ...

class SetDocumentDate(_message.Message):
    __slots__ = ("document", "date", "by", "seen")
    DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    DATE_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    document: str
    date: str
    by: str
    seen: int
    def __init__(self, document: _Optional[str] = ..., date: _Optional[str] = ..., by: _Optional[str] = ..., seen: _Optional[int] = ...) -> None: ...

class KeepAddressing(_message.Message):
    __slots__ = ("document", "keep", "by", "seen")
    DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    document: str
    keep: bool
    by: str
    seen: int
    def __init__(self, document: _Optional[str] = ..., keep: _Optional[bool] = ..., by: _Optional[str] = ..., seen: _Optional[int] = ...) -> None: ...

class RestoreDocument(_message.Message):
    __slots__ = ("document", "by", "seen")
    DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    document: str
    by: str
    seen: int
    def __init__(self, document: _Optional[str] = ..., by: _Optional[str] = ..., seen: _Optional[int] = ...) -> None: ...

class RetireDocument(_message.Message):
    __slots__ = ("document", "chosen", "by")
    DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    CHOSEN_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    document: str
    chosen: str
    by: str
    def __init__(self, document: _Optional[str] = ..., chosen: _Optional[str] = ..., by: _Optional[str] = ...) -> None: ...

class ListHistory(_message.Message):
    __slots__ = ("after", "document")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    after: int
    document: str
    def __init__(self, after: _Optional[int] = ..., document: _Optional[str] = ...) -> None: ...

class AddEncoderPiece(_message.Message):
    __slots__ = ("sha256", "data")
    SHA256_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    data: bytes
    def __init__(self, sha256: _Optional[str] = ..., data: _Optional[bytes] = ...) -> None: ...

class SetEncoder(_message.Message):
    __slots__ = ("encoder", "by")
    ENCODER_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    encoder: str
    by: str
    def __init__(self, encoder: _Optional[str] = ..., by: _Optional[str] = ...) -> None: ...

class ReadEncoderPiece(_message.Message):
    __slots__ = ("sha256",)
    SHA256_FIELD_NUMBER: _ClassVar[int]
    sha256: str
    def __init__(self, sha256: _Optional[str] = ...) -> None: ...

class EncoderPiece(_message.Message):
    __slots__ = ("data",)
    DATA_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    def __init__(self, data: _Optional[bytes] = ...) -> None: ...

class UndoReview(_message.Message):
    __slots__ = ("key", "submission", "seen")
    KEY_FIELD_NUMBER: _ClassVar[int]
    SUBMISSION_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    key: str
    submission: str
    seen: int
    def __init__(self, key: _Optional[str] = ..., submission: _Optional[str] = ..., seen: _Optional[int] = ...) -> None: ...

class ListToCorrect(_message.Message):
    __slots__ = ("key", "before")
    KEY_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    key: str
    before: int
    def __init__(self, key: _Optional[str] = ..., before: _Optional[int] = ...) -> None: ...

class SubmitQuestion(_message.Message):
    __slots__ = ("key", "question", "ids_only", "seen")
    KEY_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    IDS_ONLY_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    key: str
    question: str
    ids_only: bool
    seen: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, key: _Optional[str] = ..., question: _Optional[str] = ..., ids_only: _Optional[bool] = ..., seen: _Optional[_Iterable[str]] = ...) -> None: ...

class ListCorrections(_message.Message):
    __slots__ = ("known",)
    KNOWN_FIELD_NUMBER: _ClassVar[int]
    known: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, known: _Optional[_Iterable[str]] = ...) -> None: ...

class CorrectionInfo(_message.Message):
    __slots__ = ("id", "number", "unix_s", "question", "answer", "passages", "spans", "quotation")
    ID_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    UNIX_S_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    ANSWER_FIELD_NUMBER: _ClassVar[int]
    PASSAGES_FIELD_NUMBER: _ClassVar[int]
    SPANS_FIELD_NUMBER: _ClassVar[int]
    QUOTATION_FIELD_NUMBER: _ClassVar[int]
    id: str
    number: int
    unix_s: float
    question: str
    answer: str
    passages: _containers.RepeatedScalarFieldContainer[str]
    spans: bytes
    quotation: bytes
    def __init__(self, id: _Optional[str] = ..., number: _Optional[int] = ..., unix_s: _Optional[float] = ..., question: _Optional[str] = ..., answer: _Optional[str] = ..., passages: _Optional[_Iterable[str]] = ..., spans: _Optional[bytes] = ..., quotation: _Optional[bytes] = ...) -> None: ...

class CorrectionList(_message.Message):
    __slots__ = ("new", "ended", "more")
    NEW_FIELD_NUMBER: _ClassVar[int]
    ENDED_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    new: _containers.RepeatedCompositeFieldContainer[CorrectionInfo]
    ended: _containers.RepeatedScalarFieldContainer[str]
    more: bool
    def __init__(self, new: _Optional[_Iterable[_Union[CorrectionInfo, _Mapping]]] = ..., ended: _Optional[_Iterable[str]] = ..., more: _Optional[bool] = ...) -> None: ...

class SearchSubmissions(_message.Message):
    __slots__ = ("status", "text", "before", "documents", "submission", "summary")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    DOCUMENTS_FIELD_NUMBER: _ClassVar[int]
    SUBMISSION_FIELD_NUMBER: _ClassVar[int]
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    status: str
    text: str
    before: int
    documents: bool
    submission: str
    summary: bool
    def __init__(self, status: _Optional[str] = ..., text: _Optional[str] = ..., before: _Optional[int] = ..., documents: _Optional[bool] = ..., submission: _Optional[str] = ..., summary: _Optional[bool] = ...) -> None: ...

class ModerateSubmission(_message.Message):
    __slots__ = ("submission", "action", "reason", "via", "by", "seen", "private")
    SUBMISSION_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    VIA_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    PRIVATE_FIELD_NUMBER: _ClassVar[int]
    submission: str
    action: str
    reason: str
    via: str
    by: str
    seen: int
    private: bool
    def __init__(self, submission: _Optional[str] = ..., action: _Optional[str] = ..., reason: _Optional[str] = ..., via: _Optional[str] = ..., by: _Optional[str] = ..., seen: _Optional[int] = ..., private: _Optional[bool] = ...) -> None: ...

class StandbyState(_message.Message):
    __slots__ = ("peer", "addresses", "url", "behind_s", "age_s", "problem", "waiting", "silent_s", "confirmed", "domains", "copy_only", "version", "disk", "excluded")
    PEER_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    BEHIND_S_FIELD_NUMBER: _ClassVar[int]
    AGE_S_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    SILENT_S_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    DOMAINS_FIELD_NUMBER: _ClassVar[int]
    COPY_ONLY_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    EXCLUDED_FIELD_NUMBER: _ClassVar[int]
    peer: str
    addresses: _containers.RepeatedScalarFieldContainer[str]
    url: str
    behind_s: float
    age_s: float
    problem: str
    waiting: int
    silent_s: float
    confirmed: bool
    domains: _containers.RepeatedCompositeFieldContainer[DomainState]
    copy_only: bool
    version: str
    disk: DiskSpace
    excluded: bool
    def __init__(self, peer: _Optional[str] = ..., addresses: _Optional[_Iterable[str]] = ..., url: _Optional[str] = ..., behind_s: _Optional[float] = ..., age_s: _Optional[float] = ..., problem: _Optional[str] = ..., waiting: _Optional[int] = ..., silent_s: _Optional[float] = ..., confirmed: _Optional[bool] = ..., domains: _Optional[_Iterable[_Union[DomainState, _Mapping]]] = ..., copy_only: _Optional[bool] = ..., version: _Optional[str] = ..., disk: _Optional[_Union[DiskSpace, _Mapping]] = ..., excluded: _Optional[bool] = ...) -> None: ...

class HeldCheckpoint(_message.Message):
    __slots__ = ("session", "step")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    session: str
    step: int
    def __init__(self, session: _Optional[str] = ..., step: _Optional[int] = ...) -> None: ...

class ReportStandby(_message.Message):
    __slots__ = ("state", "confirmed", "copying", "wait", "copy_of")
    STATE_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    COPYING_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    COPY_OF_FIELD_NUMBER: _ClassVar[int]
    state: StandbyState
    confirmed: _containers.RepeatedScalarFieldContainer[str]
    copying: _containers.RepeatedCompositeFieldContainer[HeldCheckpoint]
    wait: bool
    copy_of: str
    def __init__(self, state: _Optional[_Union[StandbyState, _Mapping]] = ..., confirmed: _Optional[_Iterable[str]] = ..., copying: _Optional[_Iterable[_Union[HeldCheckpoint, _Mapping]]] = ..., wait: _Optional[bool] = ..., copy_of: _Optional[str] = ...) -> None: ...

class StandbyReported(_message.Message):
    __slots__ = ("stores", "orchestrators", "standbys", "wanted", "epoch", "own_addresses")
    STORES_FIELD_NUMBER: _ClassVar[int]
    ORCHESTRATORS_FIELD_NUMBER: _ClassVar[int]
    STANDBYS_FIELD_NUMBER: _ClassVar[int]
    WANTED_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    OWN_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    stores: _containers.RepeatedScalarFieldContainer[str]
    orchestrators: _containers.RepeatedScalarFieldContainer[str]
    standbys: _containers.RepeatedCompositeFieldContainer[StandbyState]
    wanted: _containers.RepeatedScalarFieldContainer[str]
    epoch: str
    own_addresses: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, stores: _Optional[_Iterable[str]] = ..., orchestrators: _Optional[_Iterable[str]] = ..., standbys: _Optional[_Iterable[_Union[StandbyState, _Mapping]]] = ..., wanted: _Optional[_Iterable[str]] = ..., epoch: _Optional[str] = ..., own_addresses: _Optional[_Iterable[str]] = ...) -> None: ...

class FollowChanges(_message.Message):
    __slots__ = ("peer", "feed", "epoch", "position")
    PEER_FIELD_NUMBER: _ClassVar[int]
    FEED_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    peer: str
    feed: str
    epoch: str
    position: int
    def __init__(self, peer: _Optional[str] = ..., feed: _Optional[str] = ..., epoch: _Optional[str] = ..., position: _Optional[int] = ...) -> None: ...

class StoreChanges(_message.Message):
    __slots__ = ("position", "keys", "complete", "other_writes")
    POSITION_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_FIELD_NUMBER: _ClassVar[int]
    OTHER_WRITES_FIELD_NUMBER: _ClassVar[int]
    position: int
    keys: _containers.RepeatedScalarFieldContainer[str]
    complete: bool
    other_writes: int
    def __init__(self, position: _Optional[int] = ..., keys: _Optional[_Iterable[str]] = ..., complete: _Optional[bool] = ..., other_writes: _Optional[int] = ...) -> None: ...

class SingleCopy(_message.Message):
    __slots__ = ("since_unix_s", "everything", "changes")
    SINCE_UNIX_S_FIELD_NUMBER: _ClassVar[int]
    EVERYTHING_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    since_unix_s: float
    everything: bool
    changes: int
    def __init__(self, since_unix_s: _Optional[float] = ..., everything: _Optional[bool] = ..., changes: _Optional[int] = ...) -> None: ...

class CompareStore(_message.Message):
    __slots__ = ("keys", "sha256s", "by")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    SHA256S_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[str]
    sha256s: _containers.RepeatedScalarFieldContainer[str]
    by: str
    def __init__(self, keys: _Optional[_Iterable[str]] = ..., sha256s: _Optional[_Iterable[str]] = ..., by: _Optional[str] = ...) -> None: ...

class StoreDifferences(_message.Message):
    __slots__ = ("keys",)
    KEYS_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, keys: _Optional[_Iterable[str]] = ...) -> None: ...

class DeliverSetAside(_message.Message):
    __slots__ = ("entries", "by")
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedScalarFieldContainer[bytes]
    by: str
    def __init__(self, entries: _Optional[_Iterable[bytes]] = ..., by: _Optional[str] = ...) -> None: ...

class ListSetAside(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class AcceptSetAside(_message.Message):
    __slots__ = ("numbers", "discard")
    NUMBERS_FIELD_NUMBER: _ClassVar[int]
    DISCARD_FIELD_NUMBER: _ClassVar[int]
    numbers: _containers.RepeatedScalarFieldContainer[int]
    discard: bool
    def __init__(self, numbers: _Optional[_Iterable[int]] = ..., discard: _Optional[bool] = ...) -> None: ...

class SetAsideDecision(_message.Message):
    __slots__ = ("number", "description", "sender", "release", "obstacle")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    OBSTACLE_FIELD_NUMBER: _ClassVar[int]
    number: int
    description: str
    sender: str
    release: bytes
    obstacle: str
    def __init__(self, number: _Optional[int] = ..., description: _Optional[str] = ..., sender: _Optional[str] = ..., release: _Optional[bytes] = ..., obstacle: _Optional[str] = ...) -> None: ...

class SetAsideList(_message.Message):
    __slots__ = ("decisions", "single_copy")
    DECISIONS_FIELD_NUMBER: _ClassVar[int]
    SINGLE_COPY_FIELD_NUMBER: _ClassVar[int]
    decisions: _containers.RepeatedCompositeFieldContainer[SetAsideDecision]
    single_copy: bool
    def __init__(self, decisions: _Optional[_Iterable[_Union[SetAsideDecision, _Mapping]]] = ..., single_copy: _Optional[bool] = ...) -> None: ...

class ListStore(_message.Message):
    __slots__ = ("store", "prefix", "digest", "buckets", "bucket_count", "epoch")
    STORE_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    BUCKET_COUNT_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    store: str
    prefix: str
    digest: bytes
    buckets: _containers.RepeatedScalarFieldContainer[int]
    bucket_count: int
    epoch: str
    def __init__(self, store: _Optional[str] = ..., prefix: _Optional[str] = ..., digest: _Optional[bytes] = ..., buckets: _Optional[_Iterable[int]] = ..., bucket_count: _Optional[int] = ..., epoch: _Optional[str] = ...) -> None: ...

class StoreListing(_message.Message):
    __slots__ = ("digest", "buckets", "keys")
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    digest: bytes
    buckets: _containers.RepeatedScalarFieldContainer[bytes]
    keys: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, digest: _Optional[bytes] = ..., buckets: _Optional[_Iterable[bytes]] = ..., keys: _Optional[_Iterable[str]] = ...) -> None: ...

class ReadStore(_message.Message):
    __slots__ = ("store", "key", "start", "length", "ahead", "epoch")
    STORE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    AHEAD_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    store: str
    key: str
    start: int
    length: int
    ahead: _containers.RepeatedScalarFieldContainer[str]
    epoch: str
    def __init__(self, store: _Optional[str] = ..., key: _Optional[str] = ..., start: _Optional[int] = ..., length: _Optional[int] = ..., ahead: _Optional[_Iterable[str]] = ..., epoch: _Optional[str] = ...) -> None: ...

class StoreObject(_message.Message):
    __slots__ = ("key", "size_bytes", "data")
    KEY_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    key: str
    size_bytes: int
    data: bytes
    def __init__(self, key: _Optional[str] = ..., size_bytes: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class StoreObjects(_message.Message):
    __slots__ = ("objects",)
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    objects: _containers.RepeatedCompositeFieldContainer[StoreObject]
    def __init__(self, objects: _Optional[_Iterable[_Union[StoreObject, _Mapping]]] = ...) -> None: ...

class DeliverQueue(_message.Message):
    __slots__ = ("entries",)
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, entries: _Optional[_Iterable[bytes]] = ...) -> None: ...

class QueueDelivered(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class FetchGovernorKey(_message.Message):
    __slots__ = ("machine",)
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    machine: str
    def __init__(self, machine: _Optional[str] = ...) -> None: ...

class GovernorKey(_message.Message):
    __slots__ = ("seed",)
    SEED_FIELD_NUMBER: _ClassVar[int]
    seed: bytes
    def __init__(self, seed: _Optional[bytes] = ...) -> None: ...

class ReleaseGovernorKey(_message.Message):
    __slots__ = ("witness", "by")
    WITNESS_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    witness: str
    by: str
    def __init__(self, witness: _Optional[str] = ..., by: _Optional[str] = ...) -> None: ...

class GovernorKeyReleased(_message.Message):
    __slots__ = ("deleted",)
    DELETED_FIELD_NUMBER: _ClassVar[int]
    deleted: bool
    def __init__(self, deleted: _Optional[bool] = ...) -> None: ...

class InspectStandby(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StandbyCopy(_message.Message):
    __slots__ = ("state", "store_answers", "position", "taking_over", "charters", "unanswered")
    STATE_FIELD_NUMBER: _ClassVar[int]
    STORE_ANSWERS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    TAKING_OVER_FIELD_NUMBER: _ClassVar[int]
    CHARTERS_FIELD_NUMBER: _ClassVar[int]
    UNANSWERED_FIELD_NUMBER: _ClassVar[int]
    state: StandbyState
    store_answers: bool
    position: _containers.RepeatedScalarFieldContainer[int]
    taking_over: bool
    charters: _containers.RepeatedScalarFieldContainer[bytes]
    unanswered: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, state: _Optional[_Union[StandbyState, _Mapping]] = ..., store_answers: _Optional[bool] = ..., position: _Optional[_Iterable[int]] = ..., taking_over: _Optional[bool] = ..., charters: _Optional[_Iterable[bytes]] = ..., unanswered: _Optional[_Iterable[str]] = ...) -> None: ...

class TakeOver(_message.Message):
    __slots__ = ("charters", "catch_up")
    CHARTERS_FIELD_NUMBER: _ClassVar[int]
    CATCH_UP_FIELD_NUMBER: _ClassVar[int]
    charters: _containers.RepeatedScalarFieldContainer[bytes]
    catch_up: bool
    def __init__(self, charters: _Optional[_Iterable[bytes]] = ..., catch_up: _Optional[bool] = ...) -> None: ...

class GetOwnData(_message.Message):
    __slots__ = ("key", "after")
    KEY_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    key: str
    after: int
    def __init__(self, key: _Optional[str] = ..., after: _Optional[int] = ...) -> None: ...

class RequestErasure(_message.Message):
    __slots__ = ("key", "requested")
    KEY_FIELD_NUMBER: _ClassVar[int]
    REQUESTED_FIELD_NUMBER: _ClassVar[int]
    key: str
    requested: bool
    def __init__(self, key: _Optional[str] = ..., requested: _Optional[bool] = ...) -> None: ...

class ListErasable(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetErasurePlan(_message.Message):
    __slots__ = ("name", "person")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PERSON_FIELD_NUMBER: _ClassVar[int]
    name: str
    person: str
    def __init__(self, name: _Optional[str] = ..., person: _Optional[str] = ...) -> None: ...

class ErasePerson(_message.Message):
    __slots__ = ("person", "confirmed", "by", "seen")
    PERSON_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    person: str
    confirmed: _containers.RepeatedScalarFieldContainer[str]
    by: str
    seen: str
    def __init__(self, person: _Optional[str] = ..., confirmed: _Optional[_Iterable[str]] = ..., by: _Optional[str] = ..., seen: _Optional[str] = ...) -> None: ...

class CheckOrganizer(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SetOrganizer(_message.Message):
    __slots__ = ("name", "organizer", "by")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ORGANIZER_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    name: str
    organizer: bool
    by: str
    def __init__(self, name: _Optional[str] = ..., organizer: _Optional[bool] = ..., by: _Optional[str] = ...) -> None: ...

class ListPeopleChanges(_message.Message):
    __slots__ = ("key", "before")
    KEY_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    key: str
    before: int
    def __init__(self, key: _Optional[str] = ..., before: _Optional[int] = ...) -> None: ...

class AsOrganizer(_message.Message):
    __slots__ = ("key", "get_training", "request_training", "cancel_training", "close_vote", "promote_session", "roll_back_model", "check_organizer", "plan_cleanup", "clean_up", "list_people", "change_person", "list_machines", "propose_machine", "list_erasable", "get_erasure_plan", "erase_person", "list_join_links", "create_join_link", "revoke_join_link", "add_document", "set_document_date", "keep_addressing", "list_history", "restore_document", "retire_document", "search_submissions", "moderate_submission")
    KEY_FIELD_NUMBER: _ClassVar[int]
    GET_TRAINING_FIELD_NUMBER: _ClassVar[int]
    REQUEST_TRAINING_FIELD_NUMBER: _ClassVar[int]
    CANCEL_TRAINING_FIELD_NUMBER: _ClassVar[int]
    CLOSE_VOTE_FIELD_NUMBER: _ClassVar[int]
    PROMOTE_SESSION_FIELD_NUMBER: _ClassVar[int]
    ROLL_BACK_MODEL_FIELD_NUMBER: _ClassVar[int]
    CHECK_ORGANIZER_FIELD_NUMBER: _ClassVar[int]
    PLAN_CLEANUP_FIELD_NUMBER: _ClassVar[int]
    CLEAN_UP_FIELD_NUMBER: _ClassVar[int]
    LIST_PEOPLE_FIELD_NUMBER: _ClassVar[int]
    CHANGE_PERSON_FIELD_NUMBER: _ClassVar[int]
    LIST_MACHINES_FIELD_NUMBER: _ClassVar[int]
    PROPOSE_MACHINE_FIELD_NUMBER: _ClassVar[int]
    LIST_ERASABLE_FIELD_NUMBER: _ClassVar[int]
    GET_ERASURE_PLAN_FIELD_NUMBER: _ClassVar[int]
    ERASE_PERSON_FIELD_NUMBER: _ClassVar[int]
    LIST_JOIN_LINKS_FIELD_NUMBER: _ClassVar[int]
    CREATE_JOIN_LINK_FIELD_NUMBER: _ClassVar[int]
    REVOKE_JOIN_LINK_FIELD_NUMBER: _ClassVar[int]
    ADD_DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    SET_DOCUMENT_DATE_FIELD_NUMBER: _ClassVar[int]
    KEEP_ADDRESSING_FIELD_NUMBER: _ClassVar[int]
    LIST_HISTORY_FIELD_NUMBER: _ClassVar[int]
    RESTORE_DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    RETIRE_DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    SEARCH_SUBMISSIONS_FIELD_NUMBER: _ClassVar[int]
    MODERATE_SUBMISSION_FIELD_NUMBER: _ClassVar[int]
    key: str
    get_training: GetTraining
    request_training: RequestTraining
    cancel_training: CancelTraining
    close_vote: CloseVote
    promote_session: PromoteSession
    roll_back_model: RollBackModel
    check_organizer: CheckOrganizer
    plan_cleanup: PlanCleanup
    clean_up: CleanUp
    list_people: ListPeople
    change_person: ChangePerson
    list_machines: ListMachines
    propose_machine: ProposeMachine
    list_erasable: ListErasable
    get_erasure_plan: GetErasurePlan
    erase_person: ErasePerson
    list_join_links: ListJoinLinks
    create_join_link: CreateJoinLink
    revoke_join_link: RevokeJoinLink
    add_document: AddDocument
    set_document_date: SetDocumentDate
    keep_addressing: KeepAddressing
    list_history: ListHistory
    restore_document: RestoreDocument
    retire_document: RetireDocument
    search_submissions: SearchSubmissions
    moderate_submission: ModerateSubmission
    def __init__(self, key: _Optional[str] = ..., get_training: _Optional[_Union[GetTraining, _Mapping]] = ..., request_training: _Optional[_Union[RequestTraining, _Mapping]] = ..., cancel_training: _Optional[_Union[CancelTraining, _Mapping]] = ..., close_vote: _Optional[_Union[CloseVote, _Mapping]] = ..., promote_session: _Optional[_Union[PromoteSession, _Mapping]] = ..., roll_back_model: _Optional[_Union[RollBackModel, _Mapping]] = ..., check_organizer: _Optional[_Union[CheckOrganizer, _Mapping]] = ..., plan_cleanup: _Optional[_Union[PlanCleanup, _Mapping]] = ..., clean_up: _Optional[_Union[CleanUp, _Mapping]] = ..., list_people: _Optional[_Union[ListPeople, _Mapping]] = ..., change_person: _Optional[_Union[ChangePerson, _Mapping]] = ..., list_machines: _Optional[_Union[ListMachines, _Mapping]] = ..., propose_machine: _Optional[_Union[ProposeMachine, _Mapping]] = ..., list_erasable: _Optional[_Union[ListErasable, _Mapping]] = ..., get_erasure_plan: _Optional[_Union[GetErasurePlan, _Mapping]] = ..., erase_person: _Optional[_Union[ErasePerson, _Mapping]] = ..., list_join_links: _Optional[_Union[ListJoinLinks, _Mapping]] = ..., create_join_link: _Optional[_Union[CreateJoinLink, _Mapping]] = ..., revoke_join_link: _Optional[_Union[RevokeJoinLink, _Mapping]] = ..., add_document: _Optional[_Union[AddDocument, _Mapping]] = ..., set_document_date: _Optional[_Union[SetDocumentDate, _Mapping]] = ..., keep_addressing: _Optional[_Union[KeepAddressing, _Mapping]] = ..., list_history: _Optional[_Union[ListHistory, _Mapping]] = ..., restore_document: _Optional[_Union[RestoreDocument, _Mapping]] = ..., retire_document: _Optional[_Union[RetireDocument, _Mapping]] = ..., search_submissions: _Optional[_Union[SearchSubmissions, _Mapping]] = ..., moderate_submission: _Optional[_Union[ModerateSubmission, _Mapping]] = ...) -> None: ...
