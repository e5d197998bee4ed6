"""The client library, which produces jobs: ``dcnr.connect`` and ``dcnr.local``. Start at ``connect``.

- ``wiring``, ``local``, ``pretrained``: the entry points, which give the client its gRPC transport and its files.
- ``connect``, ``blocking``, ``requests``: the asynchronous client, the blocking one, and their calls.
- ``train_options``, ``run``: from options to a recipe, and a running session.
- ``inference``, ``replica_choice``, ``receipts``: requests to replicas, their failover and their validation.
- ``releases``, ``people``, ``documents``: a community's models, members and documents.
- ``evaluation``: ``dcnr eval``. ``dashboard``: the state that the dashboard shows.
"""
