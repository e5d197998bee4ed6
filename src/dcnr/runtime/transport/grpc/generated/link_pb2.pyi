from dcnr.runtime.transport.grpc.generated import messages_pb2 as _messages_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Frame(_message.Message):
    __slots__ = ("hello", "bye", "chunk", "alive", "piece", "bundle", "leave", "heartbeat", "tickets", "withdraw", "open_microbatch", "step_close", "snapshot_at", "committed", "abandoned", "adopt", "orchestrators", "guard", "marked", "drain", "move_refused", "home_copied", "community_news", "serve_model", "end_serving", "ticket_answer", "withdrawn", "task_answer", "stale_epoch", "done", "loss", "step_summaries", "updated", "snapshot_answer", "stored", "snapshot_failed", "task_failed", "loaded", "adopted", "report_batch", "frame_ack", "part_data", "peer_records", "peer_versions", "compare_views", "want_records", "find_peers", "probe", "probe_answer", "new_addresses", "receipt", "settled", "feed", "replaced", "quarantined", "compare", "compared", "unusual", "audit_answer", "answer_audited", "contribute", "work", "contribution", "gather", "published", "exchange", "exchanged", "recall_states", "unneeded", "cached_weights", "fetch_piece", "piece_fetched", "not_passed")
    HELLO_FIELD_NUMBER: _ClassVar[int]
    BYE_FIELD_NUMBER: _ClassVar[int]
    CHUNK_FIELD_NUMBER: _ClassVar[int]
    ALIVE_FIELD_NUMBER: _ClassVar[int]
    PIECE_FIELD_NUMBER: _ClassVar[int]
    BUNDLE_FIELD_NUMBER: _ClassVar[int]
    LEAVE_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    TICKETS_FIELD_NUMBER: _ClassVar[int]
    WITHDRAW_FIELD_NUMBER: _ClassVar[int]
    OPEN_MICROBATCH_FIELD_NUMBER: _ClassVar[int]
    STEP_CLOSE_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_AT_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_FIELD_NUMBER: _ClassVar[int]
    ABANDONED_FIELD_NUMBER: _ClassVar[int]
    ADOPT_FIELD_NUMBER: _ClassVar[int]
    ORCHESTRATORS_FIELD_NUMBER: _ClassVar[int]
    GUARD_FIELD_NUMBER: _ClassVar[int]
    MARKED_FIELD_NUMBER: _ClassVar[int]
    DRAIN_FIELD_NUMBER: _ClassVar[int]
    MOVE_REFUSED_FIELD_NUMBER: _ClassVar[int]
    HOME_COPIED_FIELD_NUMBER: _ClassVar[int]
    COMMUNITY_NEWS_FIELD_NUMBER: _ClassVar[int]
    SERVE_MODEL_FIELD_NUMBER: _ClassVar[int]
    END_SERVING_FIELD_NUMBER: _ClassVar[int]
    TICKET_ANSWER_FIELD_NUMBER: _ClassVar[int]
    WITHDRAWN_FIELD_NUMBER: _ClassVar[int]
    TASK_ANSWER_FIELD_NUMBER: _ClassVar[int]
    STALE_EPOCH_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    LOSS_FIELD_NUMBER: _ClassVar[int]
    STEP_SUMMARIES_FIELD_NUMBER: _ClassVar[int]
    UPDATED_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_ANSWER_FIELD_NUMBER: _ClassVar[int]
    STORED_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FAILED_FIELD_NUMBER: _ClassVar[int]
    TASK_FAILED_FIELD_NUMBER: _ClassVar[int]
    LOADED_FIELD_NUMBER: _ClassVar[int]
    ADOPTED_FIELD_NUMBER: _ClassVar[int]
    REPORT_BATCH_FIELD_NUMBER: _ClassVar[int]
    FRAME_ACK_FIELD_NUMBER: _ClassVar[int]
    PART_DATA_FIELD_NUMBER: _ClassVar[int]
    PEER_RECORDS_FIELD_NUMBER: _ClassVar[int]
    PEER_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    COMPARE_VIEWS_FIELD_NUMBER: _ClassVar[int]
    WANT_RECORDS_FIELD_NUMBER: _ClassVar[int]
    FIND_PEERS_FIELD_NUMBER: _ClassVar[int]
    PROBE_FIELD_NUMBER: _ClassVar[int]
    PROBE_ANSWER_FIELD_NUMBER: _ClassVar[int]
    NEW_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    SETTLED_FIELD_NUMBER: _ClassVar[int]
    FEED_FIELD_NUMBER: _ClassVar[int]
    REPLACED_FIELD_NUMBER: _ClassVar[int]
    QUARANTINED_FIELD_NUMBER: _ClassVar[int]
    COMPARE_FIELD_NUMBER: _ClassVar[int]
    COMPARED_FIELD_NUMBER: _ClassVar[int]
    UNUSUAL_FIELD_NUMBER: _ClassVar[int]
    AUDIT_ANSWER_FIELD_NUMBER: _ClassVar[int]
    ANSWER_AUDITED_FIELD_NUMBER: _ClassVar[int]
    CONTRIBUTE_FIELD_NUMBER: _ClassVar[int]
    WORK_FIELD_NUMBER: _ClassVar[int]
    CONTRIBUTION_FIELD_NUMBER: _ClassVar[int]
    GATHER_FIELD_NUMBER: _ClassVar[int]
    PUBLISHED_FIELD_NUMBER: _ClassVar[int]
    EXCHANGE_FIELD_NUMBER: _ClassVar[int]
    EXCHANGED_FIELD_NUMBER: _ClassVar[int]
    RECALL_STATES_FIELD_NUMBER: _ClassVar[int]
    UNNEEDED_FIELD_NUMBER: _ClassVar[int]
    CACHED_WEIGHTS_FIELD_NUMBER: _ClassVar[int]
    FETCH_PIECE_FIELD_NUMBER: _ClassVar[int]
    PIECE_FETCHED_FIELD_NUMBER: _ClassVar[int]
    NOT_PASSED_FIELD_NUMBER: _ClassVar[int]
    hello: Hello
    bye: Bye
    chunk: Chunk
    alive: Alive
    piece: Piece
    bundle: Bundle
    leave: _messages_pb2.Leave
    heartbeat: _messages_pb2.Heartbeat
    tickets: _messages_pb2.Tickets
    withdraw: _messages_pb2.Withdraw
    open_microbatch: _messages_pb2.OpenMicrobatch
    step_close: _messages_pb2.StepClose
    snapshot_at: _messages_pb2.SnapshotAt
    committed: _messages_pb2.Committed
    abandoned: _messages_pb2.Abandoned
    adopt: _messages_pb2.Adopt
    orchestrators: _messages_pb2.Orchestrators
    guard: _messages_pb2.Guard
    marked: _messages_pb2.Marked
    drain: _messages_pb2.Drain
    move_refused: _messages_pb2.MoveRefused
    home_copied: _messages_pb2.HomeCopied
    community_news: _messages_pb2.CommunityNews
    serve_model: _messages_pb2.ServeModel
    end_serving: _messages_pb2.EndServing
    ticket_answer: _messages_pb2.TicketAnswer
    withdrawn: _messages_pb2.Withdrawn
    task_answer: _messages_pb2.TaskAnswer
    stale_epoch: _messages_pb2.StaleEpoch
    done: _messages_pb2.Done
    loss: _messages_pb2.Loss
    step_summaries: _messages_pb2.StepSummaries
    updated: _messages_pb2.Updated
    snapshot_answer: _messages_pb2.SnapshotAnswer
    stored: _messages_pb2.Stored
    snapshot_failed: _messages_pb2.SnapshotFailed
    task_failed: _messages_pb2.TaskFailed
    loaded: _messages_pb2.Loaded
    adopted: _messages_pb2.Adopted
    report_batch: _messages_pb2.ReportBatch
    frame_ack: _messages_pb2.FrameAck
    part_data: _messages_pb2.PartData
    peer_records: _messages_pb2.PeerRecords
    peer_versions: _messages_pb2.PeerVersions
    compare_views: _messages_pb2.CompareViews
    want_records: _messages_pb2.WantRecords
    find_peers: _messages_pb2.FindPeers
    probe: _messages_pb2.Probe
    probe_answer: _messages_pb2.ProbeAnswer
    new_addresses: _messages_pb2.NewAddresses
    receipt: _messages_pb2.Receipt
    settled: _messages_pb2.Settled
    feed: _messages_pb2.Feed
    replaced: _messages_pb2.Replaced
    quarantined: _messages_pb2.Quarantined
    compare: _messages_pb2.Compare
    compared: _messages_pb2.Compared
    unusual: _messages_pb2.Unusual
    audit_answer: _messages_pb2.AuditAnswer
    answer_audited: _messages_pb2.AnswerAudited
    contribute: _messages_pb2.Contribute
    work: _messages_pb2.Work
    contribution: _messages_pb2.Contribution
    gather: _messages_pb2.Gather
    published: _messages_pb2.Published
    exchange: _messages_pb2.Exchange
    exchanged: _messages_pb2.Exchanged
    recall_states: _messages_pb2.RecallStates
    unneeded: _messages_pb2.Unneeded
    cached_weights: _messages_pb2.CachedWeights
    fetch_piece: _messages_pb2.FetchPiece
    piece_fetched: _messages_pb2.PieceFetched
    not_passed: _messages_pb2.NotPassed
    def __init__(self, hello: _Optional[_Union[Hello, _Mapping]] = ..., bye: _Optional[_Union[Bye, _Mapping]] = ..., chunk: _Optional[_Union[Chunk, _Mapping]] = ..., alive: _Optional[_Union[Alive, _Mapping]] = ..., piece: _Optional[_Union[Piece, _Mapping]] = ..., bundle: _Optional[_Union[Bundle, _Mapping]] = ..., leave: _Optional[_Union[_messages_pb2.Leave, _Mapping]] = ..., heartbeat: _Optional[_Union[_messages_pb2.Heartbeat, _Mapping]] = ..., tickets: _Optional[_Union[_messages_pb2.Tickets, _Mapping]] = ..., withdraw: _Optional[_Union[_messages_pb2.Withdraw, _Mapping]] = ..., open_microbatch: _Optional[_Union[_messages_pb2.OpenMicrobatch, _Mapping]] = ..., step_close: _Optional[_Union[_messages_pb2.StepClose, _Mapping]] = ..., snapshot_at: _Optional[_Union[_messages_pb2.SnapshotAt, _Mapping]] = ..., committed: _Optional[_Union[_messages_pb2.Committed, _Mapping]] = ..., abandoned: _Optional[_Union[_messages_pb2.Abandoned, _Mapping]] = ..., adopt: _Optional[_Union[_messages_pb2.Adopt, _Mapping]] = ..., orchestrators: _Optional[_Union[_messages_pb2.Orchestrators, _Mapping]] = ..., guard: _Optional[_Union[_messages_pb2.Guard, _Mapping]] = ..., marked: _Optional[_Union[_messages_pb2.Marked, _Mapping]] = ..., drain: _Optional[_Union[_messages_pb2.Drain, _Mapping]] = ..., move_refused: _Optional[_Union[_messages_pb2.MoveRefused, _Mapping]] = ..., home_copied: _Optional[_Union[_messages_pb2.HomeCopied, _Mapping]] = ..., community_news: _Optional[_Union[_messages_pb2.CommunityNews, _Mapping]] = ..., serve_model: _Optional[_Union[_messages_pb2.ServeModel, _Mapping]] = ..., end_serving: _Optional[_Union[_messages_pb2.EndServing, _Mapping]] = ..., ticket_answer: _Optional[_Union[_messages_pb2.TicketAnswer, _Mapping]] = ..., withdrawn: _Optional[_Union[_messages_pb2.Withdrawn, _Mapping]] = ..., task_answer: _Optional[_Union[_messages_pb2.TaskAnswer, _Mapping]] = ..., stale_epoch: _Optional[_Union[_messages_pb2.StaleEpoch, _Mapping]] = ..., done: _Optional[_Union[_messages_pb2.Done, _Mapping]] = ..., loss: _Optional[_Union[_messages_pb2.Loss, _Mapping]] = ..., step_summaries: _Optional[_Union[_messages_pb2.StepSummaries, _Mapping]] = ..., updated: _Optional[_Union[_messages_pb2.Updated, _Mapping]] = ..., snapshot_answer: _Optional[_Union[_messages_pb2.SnapshotAnswer, _Mapping]] = ..., stored: _Optional[_Union[_messages_pb2.Stored, _Mapping]] = ..., snapshot_failed: _Optional[_Union[_messages_pb2.SnapshotFailed, _Mapping]] = ..., task_failed: _Optional[_Union[_messages_pb2.TaskFailed, _Mapping]] = ..., loaded: _Optional[_Union[_messages_pb2.Loaded, _Mapping]] = ..., adopted: _Optional[_Union[_messages_pb2.Adopted, _Mapping]] = ..., report_batch: _Optional[_Union[_messages_pb2.ReportBatch, _Mapping]] = ..., frame_ack: _Optional[_Union[_messages_pb2.FrameAck, _Mapping]] = ..., part_data: _Optional[_Union[_messages_pb2.PartData, _Mapping]] = ..., peer_records: _Optional[_Union[_messages_pb2.PeerRecords, _Mapping]] = ..., peer_versions: _Optional[_Union[_messages_pb2.PeerVersions, _Mapping]] = ..., compare_views: _Optional[_Union[_messages_pb2.CompareViews, _Mapping]] = ..., want_records: _Optional[_Union[_messages_pb2.WantRecords, _Mapping]] = ..., find_peers: _Optional[_Union[_messages_pb2.FindPeers, _Mapping]] = ..., probe: _Optional[_Union[_messages_pb2.Probe, _Mapping]] = ..., probe_answer: _Optional[_Union[_messages_pb2.ProbeAnswer, _Mapping]] = ..., new_addresses: _Optional[_Union[_messages_pb2.NewAddresses, _Mapping]] = ..., receipt: _Optional[_Union[_messages_pb2.Receipt, _Mapping]] = ..., settled: _Optional[_Union[_messages_pb2.Settled, _Mapping]] = ..., feed: _Optional[_Union[_messages_pb2.Feed, _Mapping]] = ..., replaced: _Optional[_Union[_messages_pb2.Replaced, _Mapping]] = ..., quarantined: _Optional[_Union[_messages_pb2.Quarantined, _Mapping]] = ..., compare: _Optional[_Union[_messages_pb2.Compare, _Mapping]] = ..., compared: _Optional[_Union[_messages_pb2.Compared, _Mapping]] = ..., unusual: _Optional[_Union[_messages_pb2.Unusual, _Mapping]] = ..., audit_answer: _Optional[_Union[_messages_pb2.AuditAnswer, _Mapping]] = ..., answer_audited: _Optional[_Union[_messages_pb2.AnswerAudited, _Mapping]] = ..., contribute: _Optional[_Union[_messages_pb2.Contribute, _Mapping]] = ..., work: _Optional[_Union[_messages_pb2.Work, _Mapping]] = ..., contribution: _Optional[_Union[_messages_pb2.Contribution, _Mapping]] = ..., gather: _Optional[_Union[_messages_pb2.Gather, _Mapping]] = ..., published: _Optional[_Union[_messages_pb2.Published, _Mapping]] = ..., exchange: _Optional[_Union[_messages_pb2.Exchange, _Mapping]] = ..., exchanged: _Optional[_Union[_messages_pb2.Exchanged, _Mapping]] = ..., recall_states: _Optional[_Union[_messages_pb2.RecallStates, _Mapping]] = ..., unneeded: _Optional[_Union[_messages_pb2.Unneeded, _Mapping]] = ..., cached_weights: _Optional[_Union[_messages_pb2.CachedWeights, _Mapping]] = ..., fetch_piece: _Optional[_Union[_messages_pb2.FetchPiece, _Mapping]] = ..., piece_fetched: _Optional[_Union[_messages_pb2.PieceFetched, _Mapping]] = ..., not_passed: _Optional[_Union[_messages_pb2.NotPassed, _Mapping]] = ...) -> None: ...

class Hello(_message.Message):
    __slots__ = ("descriptor", "nonce", "expected", "previous", "says_alive", "begun", "begun_bytes", "takes_bundles")
    DESCRIPTOR_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    SAYS_ALIVE_FIELD_NUMBER: _ClassVar[int]
    BEGUN_FIELD_NUMBER: _ClassVar[int]
    BEGUN_BYTES_FIELD_NUMBER: _ClassVar[int]
    TAKES_BUNDLES_FIELD_NUMBER: _ClassVar[int]
    descriptor: _messages_pb2.Descriptor
    nonce: str
    expected: str
    previous: str
    says_alive: bool
    begun: _messages_pb2.TensorFrame
    begun_bytes: int
    takes_bundles: bool
    def __init__(self, descriptor: _Optional[_Union[_messages_pb2.Descriptor, _Mapping]] = ..., nonce: _Optional[str] = ..., expected: _Optional[str] = ..., previous: _Optional[str] = ..., says_alive: _Optional[bool] = ..., begun: _Optional[_Union[_messages_pb2.TensorFrame, _Mapping]] = ..., begun_bytes: _Optional[int] = ..., takes_bundles: _Optional[bool] = ...) -> None: ...

class Alive(_message.Message):
    __slots__ = ("read_bytes", "unwanted", "question", "answer")
    READ_BYTES_FIELD_NUMBER: _ClassVar[int]
    UNWANTED_FIELD_NUMBER: _ClassVar[int]
    QUESTION_FIELD_NUMBER: _ClassVar[int]
    ANSWER_FIELD_NUMBER: _ClassVar[int]
    read_bytes: int
    unwanted: int
    question: int
    answer: int
    def __init__(self, read_bytes: _Optional[int] = ..., unwanted: _Optional[int] = ..., question: _Optional[int] = ..., answer: _Optional[int] = ...) -> None: ...

class Piece(_message.Message):
    __slots__ = ("last", "answer", "data")
    LAST_FIELD_NUMBER: _ClassVar[int]
    ANSWER_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    last: bool
    answer: bool
    data: bytes
    def __init__(self, last: _Optional[bool] = ..., answer: _Optional[bool] = ..., data: _Optional[bytes] = ...) -> None: ...

class Bundle(_message.Message):
    __slots__ = ("frames",)
    FRAMES_FIELD_NUMBER: _ClassVar[int]
    frames: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, frames: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Bye(_message.Message):
    __slots__ = ("reason", "reason_code")
    REASON_FIELD_NUMBER: _ClassVar[int]
    REASON_CODE_FIELD_NUMBER: _ClassVar[int]
    reason: str
    reason_code: str
    def __init__(self, reason: _Optional[str] = ..., reason_code: _Optional[str] = ...) -> None: ...

class Chunk(_message.Message):
    __slots__ = ("frame", "header", "size", "offset", "last", "answer", "cut", "data")
    FRAME_FIELD_NUMBER: _ClassVar[int]
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    ANSWER_FIELD_NUMBER: _ClassVar[int]
    CUT_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    frame: int
    header: _messages_pb2.TensorFrame
    size: int
    offset: int
    last: bool
    answer: bool
    cut: bool
    data: bytes
    def __init__(self, frame: _Optional[int] = ..., header: _Optional[_Union[_messages_pb2.TensorFrame, _Mapping]] = ..., size: _Optional[int] = ..., offset: _Optional[int] = ..., last: _Optional[bool] = ..., answer: _Optional[bool] = ..., cut: _Optional[bool] = ..., data: _Optional[bytes] = ...) -> None: ...
