"""The orchestrator's side of :mod:`dcnr.community.people`: it appends to their logs, stores texts, and answers their requests."""
