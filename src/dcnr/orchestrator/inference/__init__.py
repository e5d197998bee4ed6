"""The orchestrator's side of inference. A ``source`` says which weights are served.

KV-cached replicas: ``models``, ``replicas``, ``replica_placement`` and ``splitting``. Without a KV cache: ``serving`` starts an
``evaluation``, a ``forward`` pass or ``uncached_generation`` on a ``read_only`` placement.
"""
