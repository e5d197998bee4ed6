"""Standbys: mirrors on members' machines that serve while the store is away. Only ``downloads`` uses files, so the simulator runs the rest.

At the store, ``reports`` tracks the standbys and ``source`` lets them read. At a standby, ``follower`` finds the store, ``replication``
copies it through ``remote`` and ``downloads``, ``calls`` routes clients to the store or to the state machine, which reads ``served``, and
``takeover`` makes the mirror a store.
"""
