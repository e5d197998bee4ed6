"""A PNode's part in audits: signed receipts, recomputation as an auditor, evidence, and deliberate faults for tests."""
