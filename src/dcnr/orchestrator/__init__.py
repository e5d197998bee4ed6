"""The orchestrator's state machine: places VNodes on PNodes, tracks every step, and recovers from failures. It runs no model.

Its layers, from the top (``pyproject.toml`` has the exact contract):

1. ``orchestrator``, the root machine, passes events to ``pnodes`` and ``requests``. Its ``role`` is ``primary`` on the store, and
   ``standby`` on a mirror.
2. Services for all sessions: ``people``, ``passing``, ``releases``, ``ownership`` and ``inference``.
3. The ``owner`` of one session builds both training strategies, ``pipeline`` and ``data_parallel``.
4. What the strategies share: the controllers in ``session``, and ``audit``, ``steps`` and ``placement``.
5. ``community``, the logs in the store, and ``effects``, through which everything acts.
"""
