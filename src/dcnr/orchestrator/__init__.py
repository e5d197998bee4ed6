"""The orchestrator: places VNodes on PNodes, watches them, recovers from failures, and audits. It runs no model.

``process`` wires it to its I/O. The rest is one state machine, whose root is ``orchestrator``. From the top:

- ``role``: it is ``primary`` on the store, and ``standby`` on a mirror.
- ``requests``, ``pnodes``: the calls of clients, and the PNodes that are connected.
- ``people``, ``releases``, ``passing``: members' submissions and votes; named models; their weights between PNodes.
- ``inference``: the replicas of served models. ``ownership``: which orchestrator commands a session.
- ``owner``, ``session``: the controllers of one session, and its recovery.
- ``pipeline``, ``data_parallel``: the two training strategies.
- ``audit``: recomputes the work of untrusted PNodes, and convicts those that have lied.
- ``placement``, ``steps``: where VNodes go; when a step and its checkpoint are done.
- ``community``: admissions, the charter, distrust and the ledger. ``effects``: the way in which all parts act.
"""
