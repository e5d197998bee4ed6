"""The limits that several modules read, or that tests set, with their reasons. None of them can change a bit of a weight."""

from __future__ import annotations

from dataclasses import dataclass

WINDOWS_FACT = "system=windows"
"""The entry of ``class_facts`` by which the numeric classes of torch on Windows differ from all others."""


VERSION = "0.7.0"
"""The version of DCNR, as in ``pyproject.toml``. Package metadata would be that of a later installation, not of the running code."""
OLDEST_VERSION = "0.6.0"
"""The oldest version that this one works with. ``runtime/transport/grpc/version_gate.py`` refuses older peers."""
TORCH_CPU_INDEX = "https://download.pytorch.org/whl/cpu"
"""Package index with torch's CPU builds."""
STORE_FORMAT = 2
"""The format of the stores and backups that this version writes. It reads all earlier ones."""
STORE_FORMAT_SINCE = "0.7.0"
"""The first version that knows :data:`STORE_FORMAT`. Older standbys and commands get no copy of a store."""
GROUP_VERSION = 1
"""Version of the RPCs between a group's leader and its group machines, which must all have the same."""
GROUP_SECRET_DIGITS = 32
"""Hexadecimal digits of a group's secret. Whoever sees a certificate of the group can try secrets offline, without a limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """All timeouts (in seconds), sizes (in bytes) and other bounds. One instance is passed to all state machines and I/O code."""

    heartbeat_interval_s: float = 0.5
    """Interval between heartbeats. They are cheap (100 bytes each), and three may be lost before a PNode turns yellow."""
    yellow_after_s: float = 1.75
    """Silence after which a PNode is shown as yellow, without further consequences: slightly more than three missed heartbeats."""
    red_after_s: float = 5.0
    """Silence after which a peer counts as lost. A busy laptop may pause for seconds; a false alarm costs a rollback, never a bit."""
    red_most_s: float = 30.0
    """Upper bound of the tolerated silence: a connection on which 100 bytes take longer carries no training."""
    link_grace_s: float = 1.0
    """Time in which a closed link must be reopened, or its process counts as dead. A kill closes sockets at once, so this value, not
    ``red_after_s``, decides how fast a kill is noticed."""
    knock_interval_s: float = 0.1
    """Pause between probes of a PNode's port, for ``link_grace_s`` after its link closed: an exiting process closes sockets one by one."""
    pair_patience_s: float = 5.0
    """Time after which two hosts that reach the orchestrator but not each other are separated. It covers many retries of the link."""
    pair_memory_s: float = 300.0
    """Time for which two PNodes that could not reach each other get no neighboring VNodes."""
    probation_most_s: float = 3600.0
    """Longest probation of a PNode. Losses that are older than this do not count any more."""
    node_forgotten_s: float = 3600.0
    """Time after which a disconnected PNode without VNodes is removed from the roster: most come back within minutes, or never."""
    task_age_factor: float = 10.0
    """Multiple of its usual duration after which a compute task counts as hanging."""
    task_age_floor_s: float = 10.0
    """Least duration after which a compute task counts as hanging, however fast the others are."""
    task_hopeless_factor: float = 6.0
    """Multiple of the hang timeout after which a task of a withdrawn session makes its PNode restart itself. That is at least a minute,
    within which a slow machine may still finish."""
    worker_check_s: float = 1.0
    """How often a watchdog reads the CPU time of a worker, which takes 0.1 ms."""
    worker_idle_s: float = 30.0
    """Time after which a worker that has pending tasks but uses no CPU counts as hanging. A disk that wakes up takes a few seconds."""
    worker_idle_cpu_s: float = 0.1
    """CPU time per ``worker_idle_s`` below which a worker is idle. Timers of background threads need less. A worker with low priority gets
    more, unless 30 other programs want its core."""
    worker_result_factor: float = 100.0
    """Multiple of its slowest result so far after which a busy worker counts as hanging. Other programs can slow a machine tenfold."""
    worker_result_s: float = 120.0
    """Least timeout for the next result of a busy worker: twice ``engine_step_s``."""
    worker_first_result_s: float = 3600.0
    """Least timeout for a worker's first task of a kind. A microbatch of 2,048 tokens of a 1B model takes 20 minutes on a slow core."""
    gpu_start_s: float = 100.0
    """Deadline for a GPU's process to load torch and pass its self-test, and for each piece of weights that it gets."""
    gpu_load_s: float = 600.0
    """Deadline for llama.cpp to load a model from a slow disk, and for each of its first steps, which compile shaders."""
    gpu_return_s: float = 60.0
    """Time after training, a vote or an exact request for which the CPU goes on serving, if the memory holds only one copy of the weights."""
    gpu_retry_s: float = 300.0
    """Time after which a GPU that has crashed, hung, or was needed by another program, is tried again for serving. It doubles each time."""
    gpu_retry_most_s: float = 2 * 3600.0
    """Longest pause after a GPU's failure. After as long without one, the pauses begin anew."""
    gpu_patience_s: float = 20.0
    """Time that a GPU may take for a batch, in addition to 30 times its usual time, or ten times the CPU's. After that it counts as hanging."""
    worker_proven_s: float = 3600.0
    """Uptime of a worker after which its timeouts, which double with each replacement, are reset. It doubles with them."""
    home_scan_s: float = 10.0
    """How often a PNode lists the five folders of its home, and evicts what exceeds its disk limit."""
    home_report_s: float = 30.0
    """How often a PNode resends an unchanged inventory of its home, which costs an orchestrator a read of the store."""
    home_dormant_s: float = 7 * 86400.0
    """Age at which a PNode deletes the files of a session that is suspended, or that no connected orchestrator knows. Until then, the
    session can resume from them without a download."""
    disk_least_bytes: int = 10 << 30
    """Smallest default disk limit of a PNode's home: room to pack the weights of a model with 3 billion parameters
    beside their download."""
    disk_high_water_share: float = 0.9
    """Share of the disk limit from which a PNode evicts files and refuses new work. The rest is for the work that it has accepted."""
    cache_spare_bytes: int = 1 << 30
    """Free disk space that the weight cache leaves for snapshots and other programs, as far as it can do without files."""
    home_free_least_bytes: int = 8 << 20
    """Free space below which the disk of a home counts as full: a shard of weights has up to 4 MiB."""
    inventory_sessions: int = 32
    """Most sessions in one inventory of a home. Each may cost a read of the store. The next inventory continues with the rest."""
    inventory_objects: int = 512
    """Most cached objects in one inventory of a home: 34 KB, a third of a second at 1 Mbit/s."""
    redial_first_s: float = 0.1
    """Initial backoff before a link is opened again."""
    redial_most_s: float = 0.6
    """Longest backoff before a link is opened again. With the handshake it is below ``link_grace_s``, so a peer that reconnects at its next
    attempt to an orchestrator that was paused does not count as dead. Two attempts per second cost next to nothing."""
    resend_after_s: float = 2.0
    """Time after which an unanswered command is resent. This is rare, because links only lose messages when they break."""
    dial_timeout_s: float = 2.0
    """Deadline for a handshake, after which the next address is tried. It is much more than a round trip and a name lookup."""
    link_flush_s: float = 1.0
    """How long a closing link continues to send queued control frames. A peer that reads takes milliseconds."""
    frames_per_s: float = 5_000.0
    """Rate limit for the frames of a community member on a link, which is closed beyond it and ``frames_burst``. Training a small model at
    50 steps a second takes 1,600, and faster machines do more steps."""
    frames_burst: float = 20_000.0
    """Burst size of ``frames_per_s``: as many frames as may have waited for a link (``link_queue``)."""
    calls_per_s: float = 1_000.0
    """Rate limit for the RPCs of one member of a community, with a burst size of ``calls_burst``."""
    calls_burst: float = 5_000.0
    link_queue: int = 20_000
    """Largest number of frames that wait on a link. Longer queues mean that the peer does not read: the link is closed."""
    keepalive_interval_s: float = 4.0
    """Interval of transport pings, which keep NAT entries alive. Heartbeats detect dead peers, so a paused peer is not cut off early."""
    dial_backs_per_minute: int = 300
    """Rate limit for dial-back requests per IP address or IPv6 /64: 100 machines behind one NAT, each asking every ``reach_interval_s``."""
    dial_backs_at_once: int = 50
    """Most dial-backs (test connections to peers that ask whether they are reachable) that a peer runs concurrently."""
    reach_interval_s: float = 60.0
    """Interval of a peer's reachability checks, because a router's settings may change. A new connection or local address causes one too."""
    port_mapping_interval_s: float = 300.0
    """Interval at which a peer behind a router asks it for a port mapping. The search for a router without UPnP takes seconds."""
    reach_look_s: float = 5.0
    """How often a peer polls its machine's IP addresses for changes."""
    reach_asked: int = 3
    """Number of peers that are asked to dial back in a reachability check."""
    relays: int = 2
    """Number of relays of a peer that cannot be reached directly. If one is lost, others know the second one already."""
    relay_retry_first_s: float = 1.0
    """Initial backoff before a lost relay is tried again, which doubles each time. Restarted programs are back within seconds."""
    relay_retry_most_s: float = 120.0
    """Longest backoff before a lost relay is tried again."""
    relay_peers: int = 200
    """Largest number of peers that wait for connections at one relay. Each has a connection and some kilobytes there."""
    relay_connections: int = 64
    """Largest number of connections to one peer through a relay: one for each neighbour in a session, and some for states."""
    relay_connections_of_one: int = 16
    """Most relayed connections of one member to one peer, so that nobody crowds out others. It needs one, and some for states."""
    relay_silence_s: float = 12.0
    """Silence after which peers leave a relay, and avoid it for as long. The relay sends a keepalive every third of this time. The
    transport would notice a hanging relay only after a minute."""
    relay_idle_s: float = 30.0
    """Idle time after which a relayed connection counts as dead: both ends send a ping every ``keepalive_interval_s``."""
    reply_bytes: int = 64 << 20
    """Largest reply to a client, such as the complete log of a session."""
    transfer_timeout_s: float = 300.0
    """Deadline for reading an object or examples, retries included, after which they count as unreadable."""
    channel_idle_s: float = 60.0
    """Idle time after which a pooled data service connection is closed, as its PNode may be gone. A new one takes milliseconds."""
    stored_repeat_s: float = 2.0
    """Interval at which a PNode repeats its report that a snapshot is uploaded until it is answered: the owner may have changed."""
    store_retry_s: float = 0.5
    """Pause before a store call with an unknown outcome is repeated with the same bytes."""
    store_patience_s: float = 5.0
    """Time without a completed read, or write, after which a store is reported as stalled: an orchestrator that is not idle tries each
    every 2 s or sooner, and single failures are normal. A step whose checkpoint is due waits at least this long for the previous one."""
    create_patience_s: float = 15.0
    """Time after which a client is told why the store stalls its model, session or query. It is below ``request_timeout_s``."""
    unreadable_retry_s: float = 10.0
    """Backoff before an orchestrator retries reading a session that was unreadable, and that a PNode hosts."""
    store_request_timeout_s: float = 20.0
    """Time for which an S3 or web server may send nothing. An upload to S3 also gets the time of its bytes at ``upload_least_bytes_per_s``."""
    store_request_most_s: float = 86400.0
    """Deadline for one request to an S3 server that keeps sending. obstore needs one, and its default would end slow transfers."""
    store_give_up_s: float = 60.0
    """Time after which a call to an S3 store is not retried any more. Then the state machine decides what to do."""
    mirror_interval_s: float = 2.0
    """Pause between two rounds of replication to the mirror. It is longer if the store takes long to list."""
    mirror_wait_s: float = 3.0
    """How long a client waits to hear that the mirror has its change."""
    standby_interval_s: float = 5.0
    """Pause between two rounds of replication to a standby, whose every listing is a call over the store's uplink."""
    standby_report_s: float = 2.0
    """Time for which an orchestrator holds a standby's report, unless a client wants a confirmation."""
    standby_silence_s: float = 5.0
    """Time without a reply after which a standby serves by itself. A gateway waits longer for personal keys (``people_stale_s``)."""
    standby_queue: int = 20_000
    """Most entries that wait at a standby for the store: at most 640 MiB."""
    ask_peers_s: float = 3.0
    """Time for which a starting orchestrator waits for news of a takeover, if it has standbys or its mirror does not answer."""
    store_open_s: float = 5.0
    """Request timeout and retry deadline of a store that is being opened, so that errors are reported soon after the start."""
    lease_s: float = 3.0
    """Duration of an owner's lease in the store, after which another orchestrator takes over its sessions. It is renewed three times within
    it. An early takeover costs little, because nothing is rolled back."""
    idle_lease_s: float = 300.0
    """Duration of the lease of a community's orchestrator on a bucket while no session runs. It is renewed three times within it."""
    idle_poll_s: float = 8.0
    """How often such an idle orchestrator reads the other leases, which tell it whether anything else has changed: one small read each."""
    idle_after_s: float = 15.0
    """Time for which leases stay fast after a start, a failed store call, or a change of a link between orchestrators. It is above the 8 s
    in which the other end notices a dead link, and ``ask_peers_s``."""
    addresses_most: int = 8
    """Largest number of addresses of a PNode. Log entries repeat them for every state that it keeps."""
    address_characters: int = 300
    """Longest address; a host name has at most 253 characters."""
    community_interval_s: float = 5.0
    """How often an orchestrator looks in the store for decisions of others about the community: three small reads."""
    orchestrators_known: int = 16
    """Largest number of orchestrators to which a PNode keeps links. The first one that answers may name many."""
    leave_patience_s: float = 20.0
    """Time for which a PNode waits after SIGTERM for its VNodes to move elsewhere. Many steps and transfers fit in."""
    pause_patience_s: float = 3.0
    """Time for which a paused PNode waits for a data-parallel session to get another updater. With the second in which it notices the
    pause, and the end of its worker process, that is within 5 s."""
    rebalance_every_s: float = 10.0
    """How often a running session checks for a better placement. PNodes typically join within minutes."""
    rebalance_steps: int = 5
    """Number of steps that measure the speed of a placement before it is compared."""
    move_cost_s: float = 3.0
    """Cost of a move: the pipeline runs empty, and states are written, sent and loaded (measured: 1 to 2 s on one machine)."""
    recover_wait_s: float = 30.0
    """Time for which a restarted orchestrator waits for hosts before it moves their VNodes. PNodes reconnect within ``redial_most_s``."""
    client_patience_s: float = 60.0
    """Time for which a client that follows a session retries a lost network: twice ``recover_wait_s``."""
    serving_ttl_s: float = 120.0
    """Idle time after which a model that was loaded on PNodes for inference or evaluation is unloaded."""
    serving_poll_s: float = 5.0
    """How often an orchestrator polls for the promotion of a release, while clients follow its name: one small read."""
    serving_renewal_s: float = 600.0
    """Least time between two loads of a running session's newest checkpoint for inference: that takes a PNode some seconds."""
    turn_least_s: float = 15.0
    """Where work takes turns for memory: the shortest turn of a session, and the time without requests after which a model's is over."""
    turn_most_s: float = 120.0
    """Longest turn of a model whose requests never cease. Its running requests are finished."""
    serving_retry_s: float = 60.0
    """Time for which inference does not rely on a PNode that could not load a model, or did not respond to a client."""
    response_silence_s: float = 8.0
    """Silence after which a PNode's inference response counts as lost: it sends a keepalive every 2 s."""
    serving_gain: float = 2.0
    """Speedup over the current replicas at which a model is also loaded on another PNode. Estimates of speeds are inexact."""
    split_gain: float = 1.15
    """Predicted speedup of a typical response, from request to last token, at which a model is split for speed."""
    split_saving_s: float = 0.5
    """Least time that a split for speed must save a typical response. Less is not worth the memory of its stages."""
    split_after_s: float = 30.0
    """Time for which every comparison must favor a split for speed before it starts, or speak against it before it ends."""
    http_requests: int = 256
    """Most open requests with a gateway's own keys. Each needs some 100 KB, and PNodes decode only a few at once."""
    http_people_requests: int = 1280
    """Most open requests with personal keys, of which large ones count several times: one for each of 1,000 people, and some polls."""
    http_visitor_requests: int = 128
    """Most open requests without an API key, counted apart from ``http_requests``: ``dashboard_viewers`` dashboards and their files."""
    http_join_requests: int = 64
    """Most open requests of people who join by a link, counted apart too: only their bodies are read without a key."""
    http_headers_s: float = 10.0
    """Deadline for the headers of a request, from the start of the connection or the end of the previous response."""
    http_idle_connections: int = 1024
    """Most idle connections of a gateway, enough for all people to connect at once; a new one evicts the oldest. A low descriptor limit
    reduces them, and the requests."""
    http_body_bytes: int = 4 << 20
    """Largest request to a gateway: 64 prompts of 2,000 tokens as numbers take 1 MB."""
    document_upload_bytes: int = 25 << 20
    """Largest document that a person can upload to a gateway: a PDF with pictures."""
    http_answers: int = 128
    """Most completions in one request to a gateway: as many as OpenAI allows."""
    http_stop_texts: int = 16
    http_logprobs: int = 20
    """Most top log probabilities per token that a request to a gateway may ask for: as many as OpenAI allows."""
    http_silence_s: float = 5.0
    """Time without a token after which a gateway sends an SSE comment: clients and proxies close silent connections within a minute."""
    person_requests_per_minute: int = 120
    """Rate limit of one person at a gateway: a fast reviewer needs 60. As many requests may come at once."""
    person_requests_open: int = 8
    """Most open requests of one person at a gateway: a browser opens six connections."""
    people_refresh_s: float = 2.0
    """Age at which a gateway fetches the whole list of people again, and time within which a removal ends a running response."""
    people_stale_s: float = 8.0
    """Age beyond which a gateway that reaches no orchestrator accepts no personal key, because its person may have been removed."""
    text_sweep_s: float = 3600.0
    """Pause between two searches for submitted texts that a crash has left behind. Each lists all texts."""
    ballot_tokens: int = 384
    """Longest answer in a ballot: about a phone's screen."""
    dashboard_viewers: int = 64
    """Most open dashboards of a gateway, with an API key and without one each. So they leave most of ``http_requests`` to inference."""
    dashboard_interval_s: float = 1.0
    """Time between two updates of a dashboard. It is longer if the orchestrator needs more than a tenth of it to respond."""
    http_leave_s: float = 3.0
    """Time for which a gateway finishes open responses after SIGTERM. `dcnr up` kills its processes after 5 s."""
    default_max_tokens: int = 2048
    """Most tokens of a chat completion whose request sets no limit. PNodes keep KV cache memory free for them."""
    template_cpu_s: float = 2.0
    """CPU time limit for rendering a chat template. Published ones take milliseconds."""
    template_memory_bytes: int = 512 << 20
    """Memory of a process that runs chat templates or compiles a grammar, of which Python takes up to 100 MB."""
    template_characters: int = 2_000_000
    """Longest prompt that a chat template makes: 400,000 tokens."""
    token_ttl_s: float = 600.0
    """Validity of a data token: long enough for a slow transfer, short enough to be worthless when leaked."""
    signed_ttl_s: float = 960.0
    """Validity of a presigned URL, by the store's clock. It is used at once, but is dated by the orchestrator, whose clock may be 15
    minutes behind: S3 servers refuse the requests of one that differs by more."""
    direct_retry_first_s: float = 10.0
    """Initial backoff after a failed direct read from the store, in which a PNode reads through the orchestrator. It doubles each time."""
    chunk_bytes: int = 1 << 20
    """Most payload of one chunk of a tensor. Measured over TLS on one machine, 256 KiB are slower by two fifths and 2 MiB by a tenth."""
    gossip_interval_s: float = 2.0
    """Pause between two gossip rounds. Sessions do not wait for them: an orchestrator notices the loss of a host by its heartbeats."""
    record_renewal_s: float = 1200.0
    """How often a peer signs its record anew. An orchestrator of 10,000 peers thus receives 8 records per second."""
    record_lifetime_s: float = 3600.0
    """Age after which gossip drops a peer's record, unless the charter names it as an orchestrator: the peer has missed two renewals."""
    view_peers: int = 64
    """Size of a PNode's partial view of the community: about five peers at each Kademlia distance among 10,000."""
    connection_queue_s: float = 0.4
    """Queueing delay that the send window allows beyond a round trip: enough that a connection never runs empty while an acknowledgment is
    on its way, and little for a heartbeat to wait."""
    round_trip_interval_s: float = 10.0
    """How often each end of a link measures a round trip: that takes a frame of 10 bytes."""
    connection_window_least_bytes: int = 32 << 10
    """Initial and smallest send window of a connection: half a second at 1 Mbit/s."""
    begun_kept_s: float = 20.0
    """How long a partly received tensor or upload is kept after its connection broke: its sender reconnects within seconds."""
    interrupted_kept_s: float = 120.0
    """How long PNodes keep a partly transferred object, so that a retry resumes it. A home router takes a minute to restart."""
    interrupted_most: int = 64
    """Most partly transferred objects that a PNode keeps, in each direction: those of two exchanges with 32 PNodes."""
    uplink_pause_s: float = 2.0
    """Time without an acknowledgment from any PNode after which the object bytes in flight are written off, and the uplink's speed is
    measured anew. The smallest piece takes 0.7 s at 100 kbit/s."""
    upload_least_bytes_per_s: float = 12_500.0
    """Speed by which the size of an upload or download extends ``transfer_timeout_s``: 100 kbit/s, a poor mobile connection."""
    connection_window_most_bytes: int = 64 << 20
    """Largest send window of a connection: 1 Gbit/s over half a second. The transport lets less wait in memory."""
    object_chunk_bytes: int = 256 << 10
    """Payload of one chunk of an object. An orchestrator holds 4 MB of them per transfer, 8 MB with 1 MiB (measured with eight)."""
    download_piece_bytes: int = 32 << 10
    """Least payload of one message of a download: 2.6 s at 100 kbit/s, which is less than ``red_after_s``."""
    max_num_seqs: int = 16
    """Most sequences in one continuous batch. With 16, decoding on a CPU is limited mostly by arithmetic, so more gain little."""
    parameters_per_serving_thread: int = 16_000_000
    """Active model parameters per inference thread. With fewer, the threads of a busy machine mostly wait for each other."""
    max_open_requests: int = 500
    """Most inference requests at a PNode, running and waiting. The last one waits for minutes already."""
    max_stop_tokens: int = 64
    """Most stop tokens of an inference request. Models have up to five."""
    max_logit_bias: int = 1024
    """Most tokens in a request's ``logit_bias``. Each step of a split model sends them through all pipeline stages."""
    grammar_bytes: int = 256 << 10
    """Largest grammar of a request, with all its JSON schemas but without their descriptions. Receipts and audits carry it."""
    grammar_cpu_s: float = 1.0
    """CPU time in which a gateway must compile a request's grammar. Usual ones take milliseconds."""
    mask_cpu_s: float = 0.01
    """Average CPU time that a token mask may take if a decode step is shorter, beyond ``grammar_cpu_s`` in all. Usual ones take 0.1 ms."""
    parser_least_bytes: int = 32 << 20
    """Memory for a replica's grammars and their parsers within ``serving_overhead_bytes``. A usual one takes up to a few MB."""
    max_logprobs: int = 100
    """Most top log probabilities that a PNode returns per token. Clients ask for up to 20."""
    stream_interval_s: float = 0.05
    """Least time between two chunks of a streamed response. A message costs PNode and gateway a third as much as a small model's token."""
    response_keepalive_s: float = 2.0
    """Interval of the keepalives of a waiting inference response, so that a hanging process is noticed."""
    engine_step_s: float = 60.0
    """Duration after which an inference engine step counts as hung, and keepalives stop. On two cores where ten other programs compute,
    steps of 10 s were seen."""
    parts_most: int = 8
    """Most pipeline stages of a model that is too large for inference on one PNode. Every stage adds a transfer to each token."""
    stage_frame_bytes: int = 1 << 20
    """Most activation bytes in one control frame between two inference pipeline stages: 64 tokens at a hidden size of 4,096."""
    stage_silence_s: float = 10.0
    """Deadline for a step of another inference pipeline stage. Then its PNode counts as lost, and all stages restart elsewhere."""
    max_response_audits: int = 64
    """Most inference responses that wait for an audit, and most that wait for a second opinion, each with its text in memory."""
    response_finish_s: float = 600.0
    """Time that running requests get to finish when their model is unloaded: 16,000 tokens with GPT-2 on one core."""
    prefill_token_budget: int = 128
    """Most prompt tokens in one step of chunked prefill; twice as many for a mixture of experts. Other requests wait for the step's end."""
    mixed_prefill_token_budget: int = 32
    """Most prompt tokens in a step that also decodes. The decoding requests then run about three times more slowly, but do not stop."""
    prefill_step_s: float = 3.0
    """Target duration of a prefill step, for which slow machines shrink the chunk: requests and aborts are only read between steps."""
    serving_overhead_bytes: int = 250 << 20
    """Memory of a serving process in addition to weights and caches: interpreter, LLVM or torch, and the logits of a batch."""
    serving_positions_least: int = 4096
    """Least KV cache, in tokens, for which a PNode needs memory to serve a model; at most the model's context length."""
    kv_cache_restore_s: float = 300.0
    """Time without training or a new replica after which KV caches grow again. It outlasts a new placement of a session."""
    serving_restarts: int = 3
    """Most restarts of a serving process that was ready and has ended. After that, something is wrong with the machine."""
    training_pause_s: float = 120.0
    """Longest uninterrupted pause of training for inference requests. A response of a 3B model takes up to 90 s on two slow cores."""
    serving_slowdown: float = 10.0
    """Slowdown of training that is tolerated on a PNode that also serves inference, before its tasks count as hanging: training gets a
    tenth of the CPU where both need it."""
    upload_window_bytes: int = 1 << 20
    """Bytes that an upload may be ahead of the orchestrator that writes it. gRPC's own estimate grows to many MB."""
    integer_most: int = 2**63 - 1
    """Largest integer in a message, of either sign. The protocol uses 64 bits."""
    threads: int = 1024
    """Largest number of threads of a PNode: more than machines have cores, and few enough to be started."""
    control_bytes: int = 4 << 20
    """Largest control frame: a ticket with the definition of a 10,000-node model fits."""
    object_bytes: int = 8 << 30
    """Largest state object or shard."""
    shard_bytes: int = 16 << 20
    """Largest shard of a dataset. An orchestrator reads it into memory once, to check its sha256."""
    shard_cache_bytes: int = 32 << 20
    """Size of a data service's cache for pieces of shards."""
    dataset_classes: int = 100_000
    """Largest number of labels of a column, which the dataset's manifest contains."""
    source_bytes: int = 256 << 30
    """Largest size of the files behind one URI, of which the client keeps a copy on disk while it reads them."""
    table_cache_bytes: int = 4 << 30
    """Size of the disk cache for remote tables. Rows are read in random order, so a table that fits is downloaded once."""
    table_cache_share: float = 0.25
    """Largest share of the free disk space for the cache of remote tables: the store, often on the same disk, needs the rest."""
    rows_ahead_bytes: int = 64 << 10
    """Size of a PNode's prefetch of examples: text for dozens of microbatches, and less than ``connection_queue_s`` at 2 Mbit/s."""
    direct_timeout_s: float = 5.0
    """Deadline for a PNode's direct read of a remote table, after which it asks the data service."""
    silent_server_s: float = 60.0
    """Time for which the server of a remote table is not asked after three timeouts in a row, so that requests fail at once. PNodes retry
    them for longer (``transfer_timeout_s``)."""
    table_chunk_bytes: int = 64 << 20
    """Largest part of a remote table that is read at a time: a column of one row group. Usual ones have 1 to 8 MB."""
    definition_bytes: int = 4 << 20
    """Largest model file."""
    network_values: int = 500_000
    """Most values in a model file: 10,000 nodes with eight keys and 20,000 edges fit. Each takes microseconds and 200 bytes to read."""
    network_text: int = 1000
    """Longest string in a model file, ids included, because messages repeat them."""
    network_nodes: int = 10_000
    """Largest number of nodes in a model."""
    network_problems: int = 1000
    """Number of problems after which the validation of a model file stops. A hostile file could have millions."""
    forward_input_bytes: int = 2 << 20
    """Largest inputs of one batch of a forward pass, which are sent in one control frame."""
    forward_output_bytes: int = 16 << 20
    """Largest outputs of one batch of a forward pass. An orchestrator holds them twice while it sends them on."""
    forward_row_bytes: int = 256 << 20
    """Largest outputs of a forward pass for a single example, which cannot be split."""
    client_queue: int = 100_000
    """Most messages that wait for a streaming client, enough for the history of a session. A slower client is disconnected."""
    event_log_entries: int = 10_000
    """Events kept in memory for ``dcnr events``: this many ``step_done`` events, and as many others, so that steps do not displace them."""
    log_reads: int = 32
    """Concurrent reads of a session's log in a search for evaluation results: about 1,000 entries per second at 30 ms per read."""
    answer_within_s: float = 3.0
    """Deadline for the store in a list request, after which the list is served from memory. Requests to a starting orchestrator wait
    until this long after ``ask_peers_s``."""
    request_timeout_s: float = 30.0
    """Timeout of unary calls."""
    pnode_overhead_bytes: int = 300 << 20
    """Memory of a PNode in addition to VNodes: interpreter, torch, buffers (measured: about 250 MB)."""
    copies_bytes: int = 8 << 20
    """Most bytes of weights whose states a PNode copies and writes at a time for a snapshot. Only these stay in memory after an abort."""
    compute_queue: int = 2
    """Number of tasks at a worker: one runs and one waits, so that the worker does not wait for the event loop."""
    contribution_interval_s: float = 2.0
    """Interval of a contributor's periodic reports, at which failed work is also retried."""
    published_kept: int = 8
    """Number of steps whose weight deltas PNodes keep. A contributor that is further behind gets complete weights."""
    shard_values: int = 1 << 20
    """Values per shard of a gradient sum or of weights, unless that makes too many shards: about a second on a home uplink."""
    direct_senders_most: int = 3
    """Most contributors that send their gradient sums straight to the updaters. With more, a tree of reducers is faster."""
    reducer_fan_in: int = 32
    """Number of gradient sums of which one reducer gets a shard. With as many shards, everybody receives about as much as it sends."""
    sent_at_once: int = 2
    """Concurrent uploads of gradient shards per PNode, and of states per updater. Transfers share an uplink equally, so more of one kind
    would leave too little to the others."""
    passed_at_once: int = 2
    """Concurrent uploads of weight shards per PNode. With one, its uplink would idle between commands; with more, it would take longer
    until others can pass them on."""
    weight_cache_bytes: int = 32 << 30
    """Default size of a PNode's cache of released and served weights: some ten models of the size that home machines can train."""
    cache_report_objects: int = 8192
    """Most objects of its weight cache that a PNode offers to others, and most that it asks for at once: 0.5 MB each in a message."""
    piece_bytes: int = 8 << 20
    """Size of the pieces in which PNodes pass the weights of a release on: 7 s at 10 Mbit/s. Each costs the orchestrator two messages."""
    piece_timeout_s: float = 300.0
    """Deadline for a piece, after which it is fetched elsewhere. A source with two uploads needs 450 kbit/s to meet it."""
    summing_patience_s: float = 60.0
    """Deadline for a contributor to answer, or to write or reduce a sum, which takes seconds. Then it is dropped as a straggler."""
    group_members: int = 15
    """Most machines of a group, beside its leader. All activations and shards pass through the leader."""
    updater_patience_s: float = 30.0
    """Lag of one updater behind the other, plus twice the step's duration so far, after which the session continues without it. This is
    much more than a busy machine pauses."""
    pairing_share: float = 0.05
    """Largest pause of a session to get a second updater, as a share of its remaining time, and of the time until the next such pause."""
    acquire_every: int = 1000
    """Number of log entries after which the owner renews ``Acquire`` at the next placement, so that epochs stay recent. Reading a log stays
    fast because every ``Acquire`` and placement contains the complete state."""
    peer_snapshot_least_s: float = 1.0
    """Shortest time between two peer snapshots. Replaying a second of steps costs less than noticing a failure."""
    peer_snapshot_cost_factor: float = 20.0
    """Longest time between two peer snapshots, as a multiple of the cost of one. They thus keep links and disks busy for a twentieth of the
    time, and for more only if PNodes are lost every few minutes."""
    peer_snapshot_urgent_factor: float = 4.0
    """Replaces ``peer_snapshot_cost_factor`` if hosts receive more than they could keep for auditors until the next peer snapshot: links
    and disks are then busy with snapshots for at most a fifth of the time."""
    draw_look_s: float = 1.0
    """How often an orchestrator polls the store for other orchestrators' receipts, to pick at random whom to audit: one small read."""
    receipt_patience_s: float = 30.0
    """Time after a step is stored from which a host's missing receipts count as withheld. Hosts send them with the updates."""
    audit_silence_s: float = 300.0
    """Least silence after which an auditor is replaced: the tensors of a microbatch take a minute on a slow connection."""
    auditor_rest_s: float = 3600.0
    """Time for which an auditor that timed out does not audit the same PNode again. One that stalls on purpose can do so twice an hour."""
    auditor_patience_s: float = 300.0
    """Total time for which the audit of an interval (the steps between two snapshots) waits for busy auditors. Its tensors stay on the
    disks of its hosts meanwhile, and the end of a session waits, too."""
    evidence_most: int = 100
    """Number of wrong results whose evidence stays in the store, the newest ones: PNodes that keep lying are in quarantine."""
    evidence_bytes: int = 16 << 30
    """Store space for the evidence of wrong results. A step has three times the bytes of one PNode's weights, and the tensors that it has
    received. If these alone are more, the evidence consists of the signed receipts."""
    retained_bytes: int = 4 << 30
    """Disk space per session for the received tensors that a PNode keeps until no audit can need them: an hour at 10 Mbit/s."""
    retained_s: float = 86400.0
    """How long a PNode keeps the tensors that audits may still need after their session has left it. Audits take hours at most."""
    peer_snapshot_patience_s: float = 300.0
    """Deadline for a peer snapshot after its step, plus the time of its bytes at ``upload_least_bytes_per_s``. It equals ``transfer_timeout_s``."""
    move_patience_s: float = 15.0
    """Time for which training may pause while VNodes move to another PNode. The estimated transfer time of their states extends it."""
    replica_holder_distrust_s: float = 300.0
    """Time for which a PNode that failed to hold a peer snapshot (full disk, unreachable) is not asked again."""
    checkpoint_retry_most_s: float = 60.0
    """Longest backoff between attempts to store a session's last checkpoint, which never stop. When somebody has cleared a full disk, the
    session thus ends within a minute."""
    peer_snapshot_retry_s: float = 10.0
    """Least backoff after a failed peer snapshot (full disk, lost PNode); else ``peer_snapshot_cost_factor`` times its duration."""
    commit_least_s: float = 30.0
    """Shortest time between checkpoints that the recipe does not ask for. Peer snapshots already make most failures cheap."""
    fallback_prior_s: float = 3600.0
    """Assumed time between rollbacks to a checkpoint (several PNodes lost at once, or no peer snapshot), until one is observed."""
    commits_kept: int = 2
    """Number of verified checkpoints that are never deleted."""
    window_extra: int = 1
    """Microbatches in flight in a pipeline in addition to one per segment: 3 for two stages (measured: 4 % faster than 2)."""
    audits_first: int = 10
    """Consecutive audits that an untrusted PNode must pass before it is only sampled, as in BOINC. One that lies in a tenth of its audited
    ranges of steps is found with 65 % before that, and one that always lies at once."""
    audit_floor: float = 0.02
    """Least share of an untrusted PNode's intervals (steps between two snapshots) that are audited. Receipts cost about as much as these
    recomputations; 5 % for everything is the aim. One that lies in every tenth interval is found within 500 on average."""
    audit_trusted_share: float = 0.25
    """Audit rate of trusted PNodes relative to untrusted ones: their operators answer for them, but memory fails everywhere."""
    idle_audit_wait_s: float = 30.0
    """Time for which a session waits for idle audits, which trusted PNodes add to the drawn ones: a pipeline at its end, and data-parallel
    steps in total. So a short session is audited completely."""
    idle_audit_wait_share: float = 0.05
    """Share of its time for which a data-parallel session waits for idle audits, beyond ``idle_audit_wait_s``."""
    quarantine_first_s: float = 3600.0
    """First quarantine of a PNode that gave wrong results: enough for its volunteer to test the machine. Each further one doubles."""
    ledger_interval_s: float = 30.0
    """How often an orchestrator appends finished work and its audit results to the ledger. Every orchestrator reads each entry."""
    ledger_state_every: int = 100
    """Interval, in entries, of the ledger entries that contain its complete state, so a start reads at most twice as many."""


LIMITS = Limits()
