"""All limits of the program, with their reasons. None of them can change a bit of a weight."""

from __future__ import annotations

from dataclasses import dataclass

PROTOCOL_VERSION_MIN = 1
PROTOCOL_VERSION_MAX = 1
GROUP_VERSION = 1
"""Of the calls between the leader of a group and its members, which must all have the same."""
GROUP_SECRET_DIGITS = 32
"""Hexadecimal ones. Whoever sees a certificate of the group can try secrets without a limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Intervals in seconds, sizes in bytes. One instance is passed to every state machine and adapter."""

    heartbeat_interval_s: float = 0.5
    """Two per second are cheap (100 bytes each), and three may be lost before a PNode turns yellow."""
    yellow_after_s: float = 1.75
    """Slightly more than three missed heartbeats: shown to the user, without further consequences."""
    red_after_s: float = 5.0
    """A busy laptop may pause for seconds; a false alarm costs a rollback, never a bit."""
    silence_factor: float = 2.0
    """A peer may be silent for this many times its longest silence of late, where that is more than ``red_after_s``: on a
    slow line heartbeats wait behind other bytes."""
    red_most_s: float = 30.0
    """Longest such patience: a line on which a frame of 100 bytes takes longer carries no training."""
    link_grace_s: float = 1.0
    """If a closed link is not opened again within this time, the process counts as dead. A kill closes sockets at once, so
    this value, not ``red_after_s``, decides how fast a kill is noticed."""
    knock_interval_s: float = 0.1
    """Pause between attempts to reach the port of a PNode whose link has closed, for ``link_grace_s``. A process that ends
    closes its sockets one after the other."""
    pair_patience_s: float = 5.0
    """Two hosts that cannot reach each other for this long, although both reach the orchestrator, are separated. A broken link
    is retried many times within this time."""
    pair_memory_s: float = 300.0
    """For this long, they do not get neighbouring VNodes."""
    probation_first_s: float = 60.0
    """For this long, a PNode that was lost twice only gets VNodes if there is no other place. Every further loss doubles the
    time."""
    probation_most_s: float = 3600.0
    """Largest value of that time. It starts again for a PNode that was not lost for so long."""
    node_forgotten_s: float = 3600.0
    """A disconnected PNode without VNodes is removed from the list after this time: most come back within minutes, or never."""
    task_age_factor: float = 10.0
    """A task that takes ten times as long as usual counts as hanging."""
    task_age_floor_s: float = 10.0
    """A shorter task never counts as hanging, however fast the others are."""
    task_hopeless_factor: float = 6.0
    """A PNode restarts itself if a task of a withdrawn session has run this many times longer than the limit for hanging tasks. That
    is at least a minute, within which a slow machine may still finish."""
    worker_check_s: float = 1.0
    """How often a watchdog reads the CPU time of a worker, which takes 0.1 ms."""
    worker_idle_s: float = 30.0
    """A worker that has tasks and is idle for this long hangs. A disk that wakes up takes a few seconds."""
    worker_idle_cpu_s: float = 0.1
    """A worker is idle if it uses less CPU time than this within ``worker_idle_s``. Timers of background threads need less. One with low
    priority gets more, unless 30 other programs want its core."""
    worker_result_factor: float = 100.0
    """A worker that is not idle hangs if it returns no result for this many times as long as it ever has. Other programs can slow a
    machine down tenfold."""
    worker_result_s: float = 120.0
    """Lower bound of that timeout, twice ``engine_step_s``."""
    worker_first_result_s: float = 3600.0
    """The same for the first task of its kind. A microbatch of 2,048 tokens of a model with a billion parameters takes 20 minutes on a
    slow core."""
    worker_proven_s: float = 3600.0
    """Each replacement doubles these timeouts, until a worker has run for this long, which doubles with them."""
    home_scan_s: float = 10.0
    """How often a PNode lists the five folders of its home."""
    home_report_s: float = 30.0
    """How often it repeats an unchanged inventory, which costs an orchestrator a read of the store."""
    home_dormant_s: float = 7 * 86400.0
    """Files of a session that is suspended, or that no connected orchestrator knows, are deleted when they are this old. Until then, it may
    continue from them without a download."""
    home_free_least_bytes: int = 8 << 20
    """A disk with less free space counts as full: a slice of weights has up to 4 MiB."""
    inventory_sessions: int = 32
    """Sessions in one inventory. Each may cost a read of the store. The next inventory continues with the rest."""
    inventory_objects: int = 512
    """The same for cached objects: 34 KB, a third of a second at 1 Mbit/s."""
    redial_first_s: float = 0.1
    """First pause before a link is opened again."""
    redial_most_s: float = 0.6
    """Longest such pause. Together with the handshake it is shorter than ``link_grace_s``: after an orchestrator was paused, its
    links are closed, and a peer that reconnects at the next attempt must not count as dead. Two attempts per second cost
    next to nothing."""
    resend_after_s: float = 2.0
    """An unanswered command is repeated after this time. This is rare, because links only lose messages when they break."""
    dial_timeout_s: float = 2.0
    """If a handshake takes longer, the next address is tried. This is much more than a round trip and a name lookup."""
    link_flush_s: float = 1.0
    """How long a closing link continues to send queued control frames. A peer that reads takes milliseconds."""
    frames_per_s: float = 5_000.0
    """A member of a community that sends more frames on a link, for longer than ``frames_burst`` allows, loses the link. Training
    a small model at 50 steps a second takes 1,600, and faster machines do more steps."""
    frames_burst: float = 20_000.0
    """As many as may have waited for a link (``link_queue``)."""
    flood_pause_s: float = 60.0
    """For so long, a member that has lost its link for this reason gets no other one."""
    calls_per_s: float = 1_000.0
    """Calls that one member of a community may make."""
    calls_burst: float = 5_000.0
    non_member_calls_per_s: float = 10.0
    """The same for all machines at one address that are no members. They can only ask to join, which may add objects to the store."""
    non_member_calls_burst: float = 200.0
    """A class room that joins at once."""
    link_queue: int = 20_000
    """Largest number of frames that wait on a link. Longer queues mean that the peer does not read: the link is closed."""
    keepalive_interval_s: float = 4.0
    """Interval of transport pings, which keep NAT entries alive. Dead peers are noticed by heartbeats, so that a paused peer is
    not cut off early."""
    keepalive_timeout_s: float = 4.0
    """A connection whose bytes are not acknowledged by the other machine ends after this."""
    dial_back_ports: int = 4
    """Largest number of ports at which a peer lets another one try to connect: its own and the router's, with some to spare."""
    dial_backs_per_minute: int = 300
    """From one IP address, or one network of IPv6: a school with 100 machines behind one router, each of which looks for a better way
    every ``reach_again_s``."""
    dial_backs_at_once: int = 50
    """Largest number of peers to which one connects back at the same time."""
    reach_interval_s: float = 300.0
    """How often a peer checks whether others still reach it. Routers get new addresses about once a day, and a changed address of
    this machine is noticed at once."""
    reach_again_s: float = 60.0
    """The same, for a peer that cannot be reached directly. Its owner may have changed the router's settings."""
    reach_look_s: float = 5.0
    """How often it looks whether the addresses of this machine have changed."""
    reach_asked: int = 3
    """Number of others that are asked to connect back."""
    relays: int = 2
    """Relays of a peer that cannot be reached directly. If one is lost, others know the second one already."""
    relay_retry_first_s: float = 1.0
    """A lost relay is not tried for this long, which doubles up to the next value. Restarted programs are back within seconds."""
    relay_retry_most_s: float = 120.0
    """Longest such time."""
    near_timeout_s: float = 0.5
    """An address in the same local network answers within milliseconds, or not at all."""
    near_retry_s: float = 300.0
    """After that, it is not tried again for this long: some networks keep their machines apart."""
    relay_peers: int = 200
    """Largest number of peers that wait for connections at one relay. Each has a connection and some kilobytes there."""
    relay_connections: int = 64
    """Largest number of connections to one peer through a relay: one for each neighbour in a session, and some for states."""
    relay_connections_of_one: int = 16
    """The same for one member that connects to it, so that nobody can keep the others away. A neighbour needs one, and some for
    states."""
    relay_bytes_per_s: float = 25e6
    """Largest rate of all connections to one peer through a relay: 100 Mbit/s in each direction, more than most volunteers'
    lines have."""
    relay_silence_s: float = 12.0
    """A relay sends a sign of life to waiting peers every third of this time. After a longer silence it hangs: they leave it, and
    nobody tries it again for as long. The transport would notice that after a minute."""
    relay_message_bytes: int = 4 << 10
    """A smaller message counts as so many bytes, because it takes the relay as long: 0.1 ms."""
    relay_idle_s: float = 30.0
    """A relayed connection without a byte for this long is dead, because both ends send a ping every ``keepalive_interval_s``."""
    relay_piece_bytes: int = 256 << 10
    """Most bytes in one message through a relay; more do not make it faster."""
    reply_bytes: int = 64 << 20
    """Largest reply to a client, such as the complete log of a session."""
    transfer_timeout_s: float = 300.0
    """Time to read an object or rows, retries included, before they count as unreadable."""
    channel_idle_s: float = 60.0
    """A connection to a data service that was unused for this long is closed when another one is used, because its PNode may be
    gone. Opening a new one takes milliseconds."""
    stored_repeat_s: float = 2.0
    """``Stored`` is repeated until it is answered, because the owner may have changed."""
    store_retry_s: float = 0.5
    """Pause before a store call with an unknown outcome is repeated with the same bytes."""
    store_patience_s: float = 5.0
    """A store that completes no read, or no write, for this long is reported as stalled: an orchestrator tries each at least every 2 s,
    and single failures are normal. A step whose checkpoint is due waits at least this long for the previous checkpoint."""
    create_patience_s: float = 15.0
    """If the store does not accept a client's network or session, or stalls a query, the client gets the reason after this time,
    which is before its call times out (``request_timeout_s``)."""
    unreadable_retry_s: float = 10.0
    """Pause until a session that could not be read is read again because a PNode hosts it."""
    store_request_timeout_s: float = 20.0
    """One request to an S3 store, its bytes included: a part of 5 MB on a line of 2 Mbit/s."""
    store_give_up_s: float = 60.0
    """A call to an S3 store is not repeated after this time. Then the state machine decides what to do."""
    mirror_interval_s: float = 2.0
    """Pause between two rounds in which a mirror gets what is new. It is longer if the store takes long to list."""
    mirror_wait_s: float = 3.0
    """How long a client waits to hear that the mirror has its change."""
    ask_peers_s: float = 3.0
    """An orchestrator whose mirror does not answer waits so long for PNodes that know of its continuation."""
    store_open_s: float = 5.0
    """Replaces both of the above while a store is being opened, so that errors are reported soon after the start."""
    lease_s: float = 3.0
    """Another orchestrator takes over the sessions of an owner that has not renewed its hint in the store for this long. Hints
    are renewed three times within it. An early takeover costs little, because nothing is rolled back."""
    addresses_most: int = 8
    """Largest number of addresses of a PNode. Log entries repeat them for every state that it keeps."""
    address_characters: int = 300
    """Longest address; a host name has at most 253 characters."""
    community_interval_s: float = 5.0
    """How often an orchestrator looks in the store for decisions of others about the community: three small reads."""
    orchestrators_known: int = 8
    """Largest number of orchestrators to which a PNode keeps links. The first one that answers may name many."""
    leave_patience_s: float = 20.0
    """After SIGTERM, a PNode waits this long for its VNodes to move elsewhere. Many steps and transfers fit in."""
    rebalance_every_s: float = 10.0
    """How often a running session checks for a better placement. PNodes typically join within minutes."""
    rebalance_steps: int = 5
    """Number of steps that measure the speed of a placement before it is compared."""
    rebalance_share: float = 0.8
    """The predicted time of the slowest stage must shrink at least to this share, because predictions are inexact."""
    rebalance_factor: float = 3.0
    """A move must save this many times its cost over the rest of the run."""
    move_cost_s: float = 3.0
    """Cost of a move: the pipeline runs empty, and states are written, sent and loaded (measured: 1 to 2 s on one machine)."""
    recover_wait_s: float = 30.0
    """A restarted orchestrator waits this long for the hosts of its sessions before it places their VNodes elsewhere. PNodes
    reconnect within ``redial_most_s``."""
    client_patience_s: float = 60.0
    """A client that follows a session tries to reach a lost network for this long, which is twice the time that a restarted
    orchestrator waits for its hosts."""
    pnode_patience_s: float = 60.0
    """A client that creates a session waits this long for the first PNode. After its start, a PNode measures its speed, which takes up
    to a minute."""
    serving_ttl_s: float = 120.0
    """Serving instances are released when they were unused for this long."""
    serving_poll_s: float = 5.0
    """How often an orchestrator looks whether a release was promoted, while clients follow what it stands for: one small read."""
    serving_renewal_s: float = 600.0
    """A session that goes on answers with its newest checkpoint, which is loaded at most this often: that takes a PNode some seconds."""
    serving_retry_s: float = 60.0
    """A PNode that could not load a model, or did not answer a client, is not relied on for this long."""
    response_silence_s: float = 8.0
    """A PNode that sends nothing for so long has lost the answer: it sends a sign of life every 2 s."""
    serving_gain: float = 2.0
    """A model is also loaded on a PNode that is this many times as fast as the others. Estimates of speeds are inexact."""
    http_requests: int = 256
    """Open requests of a gateway. Each needs some 100 KB, and PNodes compute only a few answers at once."""
    http_visitor_requests: int = 128
    """Open requests without an API key, which are counted apart from ``http_requests``: ``dashboard_viewers`` dashboards and their files."""
    http_headers_s: float = 10.0
    """Deadline for the headers of a request, from the start of the connection or the end of the previous response."""
    http_idle_connections: int = 512
    """Connections without an open request; the oldest is closed for a new one. With the requests, they stay below the usual limit of 1,024
    file descriptors."""
    http_json_depth: int = 64
    """Deepest nesting of a request body. JSON schemas need about 20 levels, and Python's recursion ends near 1,000."""
    http_body_bytes: int = 4 << 20
    """Largest request to a gateway: 64 prompts of 2,000 tokens as numbers take 1 MB."""
    http_answers: int = 128
    """Answers of one request: as many as OpenAI allows."""
    http_stop_texts: int = 16
    http_stop_characters: int = 500
    """Length of the longest one. They are looked for after each token."""
    http_logprobs: int = 20
    """The most probable tokens that are listed for each one: as many as OpenAI allows."""
    http_silence_s: float = 5.0
    """After this time without a token, a gateway sends a comment, because programs and proxies close silent connections after a minute or
    less."""
    dashboard_viewers: int = 64
    """Open pages of a gateway, with a key and without one each. So they leave most of ``http_requests`` to questions."""
    dashboard_interval_s: float = 1.0
    """Time between two updates of a page. It is longer if the orchestrator needs more than a tenth of it for its answers."""
    dashboard_events: int = 400
    """Events on a page, of which at most half are details."""
    dashboard_same_event_s: float = 5.0
    """Equal events of two orchestrators within this time are shown as one: a PNode registers at all of them at about the same time."""
    dashboard_points: int = 240
    """Points of a loss curve: one for every three pixels. A longer one has the means of neighbours."""
    dashboard_sessions: int = 8
    """Of the sessions that have ended, a page has the newest ones: more curves cannot be told apart."""
    http_leave_s: float = 3.0
    """After SIGTERM, a gateway finishes open answers for this long. `dcnr up` kills its processes after 5 s."""
    default_max_tokens: int = 2048
    """Longest answer in a chat if the client does not say how long it may be. PNodes keep memory free for it."""
    template_cpu_s: float = 2.0
    """Computing time of a chat template. Published ones take milliseconds."""
    template_memory_bytes: int = 512 << 20
    """Memory of the process that runs chat templates, of which Python takes up to 100 MB."""
    template_characters: int = 2_000_000
    """Longest prompt that a chat template makes: 400,000 tokens."""
    token_ttl_s: float = 600.0
    """Validity of a data token: long enough for a slow transfer, short enough to be worthless when leaked."""
    signed_ttl_s: float = 960.0
    """Validity of a signed address of an object, by the store's clock. The address is used at once, but contains the time of the
    orchestrator, which may be 15 minutes behind: S3 servers refuse the requests of an orchestrator whose clock differs by more."""
    direct_retry_first_s: float = 10.0
    """If a PNode cannot read an object directly from the store, it reads through the orchestrator for this long, and then tries
    again. The time doubles with every failure in a row."""
    direct_retry_most_s: float = 600.0
    """Longest such time. A failed attempt takes seconds where the store cannot be reached."""
    chunk_bytes: int = 1 << 20
    """Most payload of one chunk of a tensor. Over TLS on one machine, smaller and larger ones are slower (measured): 256 KiB by two fifths,
    2 MiB by a tenth."""
    chunk_least_bytes: int = 8 << 10
    """Least payload of one chunk: 0.07 s at 1 Mbit/s, and its frame adds less than 1 %."""
    gossip_interval_s: float = 2.0
    """Pause between two rounds in which the peers of a community look after each other. Sessions do not wait for them: an
    orchestrator notices the loss of a host by its heartbeats."""
    record_renewal_s: float = 1200.0
    """How often a peer signs its record anew. An orchestrator of 10,000 peers thus receives 8 records per second."""
    record_lifetime_s: float = 3600.0
    """A record that is older is not passed on: its peer has missed two renewals."""
    neighbours_least: int = 4
    """Number of other PNodes to which a PNode keeps links, so that they notice its end, and so that it finds the community when
    all orchestrators have gone. A network in which everybody has four random neighbours is practically never divided."""
    view_peers: int = 64
    """Number of PNodes that a PNode knows: about five at each distance among 10,000."""
    members_most: int = 20_000
    """Number of peers that an orchestrator knows. Each needs about 2 KB of memory."""
    gossip_messages_per_s: float = 20.0
    """What a peer may cost another one, in messages and records. Usual are two; a record takes 0.1 ms to check."""
    gossip_burst: float = 400.0
    """What it may cost at a time, as after a long silence. A peer that costs more loses its link."""
    connection_queue_s: float = 0.4
    """What may queue on a line beyond a round trip: enough that it never runs empty while an answer is on its way, and
    little for a heartbeat to wait."""
    round_trip_interval_s: float = 10.0
    """How often each end of a link measures a round trip: that takes a frame of 10 bytes."""
    connection_window_least_bytes: int = 32 << 10
    """What may be on its way at first, and always: half a second at 1 Mbit/s."""
    begun_kept_s: float = 20.0
    """How long a partly received tensor or upload is kept after its connection broke: its sender reconnects within
    seconds."""
    interrupted_kept_s: float = 120.0
    """How long PNodes keep a part of an object whose transfer has failed, so that it continues when it is asked for again. A home router
    takes a minute to restart."""
    interrupted_most: int = 64
    """Largest number of such parts, in each direction: those of two exchanges with 32 PNodes."""
    uplink_pause_s: float = 2.0
    """If no bytes of objects have arrived at any PNode for this long, those in transfer do not count any more, and the speed is measured
    anew. The smallest piece takes 0.7 s at 100 kbit/s."""
    connection_waited_s: float = 0.02
    """A chunk whose answer takes this much longer than a round trip, and half a round trip at least, has waited on the line. Processes
    delay answers by milliseconds."""
    connection_waited_chunks: int = 8
    """A line is saturated when so many more chunks have waited on it than not. A single pause of a process delays one answer."""
    connection_change_factor: float = 1.5
    """Placement ignores smaller changes of a measured speed, so that noise moves no session."""
    near_round_trip_s: float = 0.003
    """A PNode with a shorter round trip to the orchestrator is in its local network. Home lines have 5 ms and more."""
    upload_least_bytes_per_s: float = 12_500.0
    """An upload or a download may take the time of its bytes at this speed beyond ``transfer_timeout_s``: 100 kbit/s, a poor
    mobile line."""
    connection_window_most_bytes: int = 64 << 20
    """Most that may be on its way: 1 Gbit/s over half a second. The transport lets less wait in memory."""
    object_chunk_bytes: int = 256 << 10
    """Payload of one chunk of an object. An orchestrator holds several chunks for every transfer (measured with eight transfers:
    4 MB each; with chunks of 1 MiB, 8 MB each)."""
    download_piece_bytes: int = 32 << 10
    """Least payload of one message of a download: 2.6 s at 100 kbit/s, which is less than ``red_after_s``."""
    download_ahead_bytes: int = 5 << 20
    """Bytes of a download that may have been written but not arrived, and so do not show the speed of the line. gRPC allows 4 MiB
    (measured)."""
    max_num_seqs: int = 16
    """Answers that a process computes together. With GPT-2 on one core, 16 get 165 tokens per second in all, and one gets 29 (measured):
    more would only make each slower."""
    parameters_per_serving_thread: int = 16_000_000
    """A further thread is used for so many parameters. With fewer, the threads of a busy machine mostly wait for each other."""
    max_open_requests: int = 500
    """Answers that may be open at a PNode, those that wait included. The last one waits for minutes already."""
    max_stop_tokens: int = 64
    """Tokens that can end an answer. Models have up to five."""
    max_logprobs: int = 100
    """Most probable tokens that are named for each one. Clients ask for up to 20."""
    response_keepalive_s: float = 2.0
    """How often an answer gives a sign of life while it waits, so that a hanging process is noticed."""
    engine_step_s: float = 60.0
    """A step that takes longer has hung, and its process gives no more signs of life. On two cores where ten other programs compute, steps of 10 s
    were seen."""
    parts_most: int = 8
    """PNodes between which a model is split that is too large for each of them. Every one adds a transfer to each token."""
    stage_frame_bytes: int = 1 << 20
    """Tensors that go from one part of a split model to the next at a time, in one control frame: 64 rows of a model of width 4,096."""
    stage_silence_s: float = 10.0
    """If another part of a split model takes longer for a step, its PNode is lost, and all parts begin anew elsewhere."""
    response_audit_share: float = 0.1
    """Part of the answers of uncertified PNodes that is computed again. That costs about as much as to read them as a prompt, and an answer
    is wrong as a whole or not at all, so a PNode that lies in every answer is found after ten of them on average."""
    max_response_audits: int = 16
    """Answers that wait for it at the same time, each with its text in memory. More are not computed again."""
    response_finish_s: float = 600.0
    """When a model is not needed any more, its running answers may take this long: 16,000 tokens with GPT-2 on one core."""
    prefill_token_budget: int = 128
    """Tokens of prompts that are read in a step. More do not make it faster, and others wait for the end of the step."""
    mixed_prefill_token_budget: int = 32
    """The same while others wait for their next tokens, which then come about three times more slowly, but do not stop."""
    prefill_step_s: float = 3.0
    """Slower machines read fewer tokens in a step, so that it takes no longer: signs of life come between steps only."""
    serving_overhead_bytes: int = 250 << 20
    """Memory of a serving process in addition to weights and caches: interpreter and torch."""
    serving_positions_least: int = 4096
    """A PNode serves a model if it has memory for the keys and values of one text of this length, or of the model's longest one."""
    serving_restarts: int = 3
    """A serving process that was ready and has ended is started again so often. Then something is wrong with the machine."""
    serving_files_bytes: int = 32 << 30
    """Disk space for weights that a PNode has served, so that it need not download them again. The oldest are deleted first."""
    serving_slowdown: float = 10.0
    """So much more slowly may training compute at a PNode that answers questions, before its tasks count as hanging: it gets a tenth of the
    processor where both need it."""
    upload_window_bytes: int = 1 << 20
    """Bytes that an upload may be ahead of the orchestrator that writes it. gRPC's own estimate grows to many MB."""
    integer_most: int = 2**63 - 1
    """Largest whole number in a message, of either sign. The protocol uses 64 bits."""
    threads: int = 1024
    """Largest number of threads of a PNode: more than machines have cores, and few enough to be started."""
    control_bytes: int = 4 << 20
    """Largest control frame: a ticket with the definition of a 10,000-node network fits."""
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
    """Size of the folder for parts of tables that stay where they are. Rows are read in random order, so a table that fits is
    read from its server once."""
    table_cache_share: float = 0.25
    """Most of the free space that this folder may use: the store, which is often on the same disk, needs the rest."""
    rows_ahead_bytes: int = 64 << 10
    """A PNode reads so many bytes of rows at a time, those of the next microbatches included: text for dozens of them, and less than
    ``connection_queue_s`` on a line of 2 Mbit/s."""
    direct_timeout_s: float = 5.0
    """A PNode that reads rows of a table itself waits this long for them, before it asks the data service."""
    tables_at_once: int = 3
    """Shards of such tables that are made at the same time, from different servers. Each needs some 10 MB of memory, and
    twice ``table_chunk_bytes`` more in the worst case."""
    silent_server_s: float = 60.0
    """A server of such tables that has not answered three times in a row is not asked for this long, so that requests for its
    rows fail at once. PNodes repeat them for longer (``transfer_timeout_s``)."""
    table_chunk_bytes: int = 64 << 20
    """Largest part of such a table that is read at a time: a column of one row group. Usual ones have 1 to 8 MB."""
    definition_bytes: int = 4 << 20
    """Largest network file."""
    network_depth: int = 32
    """Deepest nesting of a network file."""
    network_values: int = 500_000
    """Largest number of values in a network file, enough for 10,000 nodes with eight keys each and 20,000 edges. Each takes
    microseconds and 200 bytes to read."""
    network_text: int = 1000
    """Longest text in a network file, ids included, because messages repeat them."""
    network_nodes: int = 10_000
    """Largest number of nodes in a network."""
    network_slots: int = 1 << 17
    """Largest total number of output slots, so that a few ``broadcast`` nodes with many outputs cannot fill the memory."""
    network_problems: int = 1000
    """Reading a file stops after this many problems. A hostile file could have millions."""
    forward_input_bytes: int = 2 << 20
    """Largest inputs of one batch of a forward pass, which are sent in one control frame."""
    forward_output_bytes: int = 16 << 20
    """Largest outputs of one batch. An orchestrator holds them twice while it sends them on."""
    forward_row_bytes: int = 256 << 20
    """Largest outputs of a single row, which cannot be split."""
    client_queue: int = 100_000
    """Largest number of messages that wait for a streaming client, enough for the history of a session. A slower client is
    disconnected."""
    event_log_entries: int = 10_000
    """Events kept in memory for ``dcnr events``: this many ``step_done`` events, and as many others, so that steps do not displace them."""
    log_reads: int = 32
    """Entries of a session's log that are read concurrently in a search for evaluation results. At 30 ms per read from a bucket, that
    is about 1,000 entries per second."""
    answer_within_s: float = 3.0
    """If the store does not answer within this time, lists are answered from memory."""
    request_timeout_s: float = 30.0
    """Timeout of unary calls."""
    pnode_overhead_bytes: int = 300 << 20
    """Memory of a PNode in addition to VNodes: interpreter, torch, buffers (measured: about 250 MB)."""
    copies_bytes: int = 8 << 20
    """Size of the weights whose states are written together for a snapshot. Only these states stay in memory if the session ends or
    the snapshot is abandoned meanwhile."""
    compute_queue: int = 2
    """Number of tasks at a worker: one runs and one waits, so that the worker does not wait for the event loop."""
    contribution_interval_s: float = 2.0
    """Time between two reports of a contributor for which there is no other reason. What has failed is tried again then."""
    contributed_ahead: int = 2
    """Number of microbatches whose rows a contributor reads before it can begin them."""
    published_kept: int = 8
    """Number of steps for which PNodes keep the changes of the weights. A contributor that is further behind gets complete weights."""
    shard_values: int = 1 << 20
    """Number of values in a slice of a sum or of weights, unless that makes too many slices: about a second on a home line."""
    direct_senders_most: int = 3
    """Number of contributors that send their sums straight to the updaters. With more, adders are faster."""
    reducer_fan_in: int = 32
    """Number of sums of which one adder gets a slice. With as many slices, everybody receives about as much as it sends."""
    sent_at_once: int = 2
    """Number of slices of sums that a PNode sends at a time, and of states that an updater does. Transfers share a line equally, so more of
    one kind would leave too little to the others."""
    passed_at_once: int = 2
    """Number of slices of weights that a PNode sends at a time. With one, its line would wait for each order; with more, it would take
    longer until others can pass them on."""
    exchange_attempts: int = 3
    """Number of failures to send a slice after which another adder is chosen, and of such adders after which the sender is at fault."""
    summing_patience_s: float = 60.0
    """Time in which a contributor answers, and writes or adds a sum, which takes seconds. After it, the step goes on without it."""
    exchange_least_bytes_per_s: float = 125_000.0
    """For a transfer, it also gets the time of its bytes at this speed: 1 Mbit/s."""
    hand_out_s_per_pnode: float = 0.0005
    """Time between two decisions about microbatches, for each contributor of a session that has more than ``reducer_fan_in``. Each decision
    looks at all of them."""
    group_members: int = 15
    """Largest number of members of a group, beside its leader. All activations and slices pass through the leader."""
    member_patience_s: float = 10.0
    """A member or a leader that does not answer a ping or a connection for this long is lost. A busy machine pauses for less."""
    updater_patience_s: float = 30.0
    """One of two updaters may be behind the other one for this long, and twice the time that the step has taken so far. Then the session goes
    on without it. This is much more than a busy machine pauses."""
    updater_least_bytes_per_s: float = 1.25e6
    """It also gets the time in which its states or a sum arrive at this speed: 10 Mbit/s, what a home line sends."""
    pairing_share: float = 0.05
    """A session stops to get a second updater for at most this share of the time that it still needs, and of the time until it may do so
    again."""
    acquire_every: int = 1000
    """The owner renews ``Acquire`` at the first placement after this many entries, so that epochs stay recent. Reading a log stays
    fast because every ``Acquire`` and placement contains the complete state."""
    peer_snapshot_least_s: float = 1.0
    """Shortest time between two marks. Replaying a second of steps costs less than noticing a loss."""
    peer_snapshot_cost_s: float = 0.02
    """Smallest assumed cost of a mark, because its copies and writes take time that is not measured."""
    peer_snapshot_cost_factor: float = 20.0
    """Longest time between two marks, as a multiple of the cost of one. Links and disks are thus busy with marks for a twentieth
    of the time, and for more only if PNodes are lost every few minutes."""
    peer_snapshot_urgent_factor: float = 4.0
    """The same, if hosts receive so much that they could not keep it for auditors until then: links and disks are busy with marks for at
    most a fifth of the time."""
    snapshot_store_uploads: int = 128
    """Number of concurrent uploads to a PNode, each with an open file and up to ``upload_window_bytes`` of memory. A home line receives
    faster than many others send, and ``interrupted_most`` of the uploads may wait for their senders."""
    draws_kept: int = 10_000
    """Newest draws and answers of each start of an orchestrator in the store: a few days, with some 2 KB each."""
    draw_look_s: float = 1.0
    """How often an orchestrator looks for receipts of other orchestrators' sessions, while there are others: one small read."""
    draw_patience_s: float = 3.0
    """How long the owner of a session waits for the others' draws. Audits come later anyway."""
    receipt_patience_s: float = 30.0
    """Hosts send their receipts with the updates. One that has not sent them so long after the step was stored withholds them."""
    audit_silence_s: float = 300.0
    """An auditor that says nothing for this long is replaced. A microbatch takes seconds, and its tensors a minute on a slow line."""
    audit_slowness: float = 10.0
    """An auditor may need this many times as long as the session did, and ``audit_silence_s`` to begin. Lines of homes send up to ten
    times more slowly than they receive, and an auditor computes while it has nothing else to do."""
    auditor_rest_s: float = 3600.0
    """An auditor that took too long is not asked again about the same PNode for this long. If it stalls on purpose, it can do so twice
    an hour."""
    auditor_patience_s: float = 300.0
    """An interval waits this long in all for auditors that compute other audits. Its tensors stay on the disks of its hosts meanwhile, and
    the end of a session waits, too."""
    evidence_most: int = 100
    """Number of wrong results whose evidence stays in the store, the newest ones: PNodes that go on lying are in quarantine."""
    evidence_bytes: int = 16 << 30
    """Disk space for it. A step has three times the bytes of the weights of one PNode, and the tensors that it has received. If these
    alone are more, the evidence consists of the signed receipts."""
    retained_bytes: int = 4 << 30
    """Disk space of a PNode for the received tensors of a session, which auditors may ask for until their steps are settled: on a line of
    10 Mbit/s those of an hour."""
    retained_s: float = 86400.0
    """A PNode keeps them for this long after the session has left it, if the owner does not say that they are settled. Audits take hours
    at most."""
    retaining_bytes: int = 256 << 20
    """Most of them that wait in memory for the disk. More are dropped, and those steps cannot be audited."""
    peer_snapshot_patience_s: float = 300.0
    """A mark that is not complete by then, and after the time of its bytes at ``upload_least_bytes_per_s``, is given up. Its
    uploads may take as long (``transfer_timeout_s``)."""
    move_patience_s: float = 15.0
    """Longest time for which a session stops for a move."""
    replica_holder_distrust_s: float = 300.0
    """A PNode that failed to keep a state (full disk, unreachable) is not asked again for this long."""
    checkpoint_retry_most_s: float = 60.0
    """Storing the last state of a session is repeated until it succeeds, after pauses that double up to this value. When somebody
    has cleared a full disk, the session thus ends within a minute."""
    peer_snapshot_retry_s: float = 10.0
    """Pause after a failed mark (full disk, lost PNode), or ``peer_snapshot_cost_factor`` times the duration of the failed attempt, if that
    is longer."""
    loss_prior_s: float = 600.0
    """Assumed time between losses before the first one is observed. Volunteers' machines come and go."""
    commit_least_s: float = 30.0
    """Shortest time between commits that the recipe does not ask for. Marks already make most losses cheap."""
    fallback_prior_s: float = 3600.0
    """Assumed time between losses that go back to a commit, before the first one is observed: several PNodes at once, or no mark."""
    commits_kept: int = 2
    """Number of verified commits that are never deleted."""
    window_extra: int = 1
    """Open microbatches in addition to one per segment: 3 for two stages (measured: 4 % faster than 2)."""
    audits_first: int = 10
    """An untrusted PNode is audited in every interval until it has passed this many audits in a row, as in BOINC. One that lies in
    every tenth interval is then found with 65 % before it is audited less often, and one that always lies at once."""
    audit_floor: float = 0.02
    """Least share of an untrusted PNode's intervals that are audited. An audit repeats the computation, and receipts cost about as much
    as these audits; 5 % for everything is the aim. One that lies in every tenth interval is found within 500 intervals on average."""
    audit_trusted_share: float = 0.25
    """Trusted PNodes are audited this many times as often: their operators answer for them, but memory fails everywhere."""
    audits_suspected: int = 3
    """A suspected PNode is audited in every interval until it has passed this many audits: one may be of an interval before."""
    withheld_most: int = 3
    """A PNode that has not supplied the data for this many audits in a row is quarantined. A link may break during one."""
    quarantine_first_s: float = 3600.0
    """A PNode that gave wrong results gets no work for this long: enough for its volunteer to test the machine. Every further time
    doubles it."""
    quarantine_most_s: float = 90 * 86400.0
    """Longest such time."""
    ledger_interval_s: float = 30.0
    """How often an orchestrator writes down what was settled. Everybody on the store reads each entry."""
    ledger_state_every: int = 100
    """Every entry whose number is a multiple of this contains the complete ledger, so a start reads at most twice as many."""


LIMITS = Limits()
