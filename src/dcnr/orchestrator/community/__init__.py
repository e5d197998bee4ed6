"""A community's shared state in the store: its members, its trusted PNodes, and the ledger of audited work."""
