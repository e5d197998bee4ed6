"""Trust in a community, as pure functions over signed documents: charter, certificates, receipts, evidence and ledger.

``verdict`` has the rule that convicts a PNode, and ``ledger`` records its quarantine.
"""
