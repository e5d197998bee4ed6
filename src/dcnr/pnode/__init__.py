"""The PNode: hosts VNodes on a volunteer's machine, contributes gradients and serves models.

``process`` wires it to its I/O, and ``workers`` computes. The rest is one state machine, whose root is ``pnode``:

- ``hosting``: tickets, loading, snapshots and reports, which all hosted VNodes share.
- ``pipeline``, ``data_parallel``, ``inference``: a pipeline stage, a contributor or updater, and a replica.
- ``audit``: receipts and evidence of its own work, and checks of its neighbors'.
- ``fence``, ``authority``, ``quarantine``: which commands it obeys, and why the community gives it no work.
- ``limits``: when it rests, as on battery. ``pause_policy``: when its training pauses for inference requests.
- ``memory``, ``weight_cache``: the memory budget, and the weights on its disk.
"""
