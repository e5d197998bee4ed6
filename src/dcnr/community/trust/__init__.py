"""Trust in a community, as pure functions over signed documents: charter, certificates, receipts, audit verdicts, evidence and ledger."""
