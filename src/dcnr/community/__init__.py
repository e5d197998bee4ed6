"""Who belongs to a community, who is trusted, and what its people decide. Nothing here does I/O.

- ``membership``: the identities of machines, who may call what, gossip and failure detection.
- ``trust``: the charter, who may read what, and the receipts, verdicts, evidence and ledger of audits.
- ``people``: members, their submissions and their votes.
"""
