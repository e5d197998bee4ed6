"""What peers send and store, and the interface of the state machines that decide. Nothing here does I/O.

- ``session``: a training session's record, write-ahead log, checkpoints and events; releases and leases.
- ``messages``: the messages between peers, as dataclasses.
- ``machine``: state machines, their events and effects, and flows.
- ``ranges``: sets of microbatches or steps as ranges.
"""
