"""Verification by recomputation: of the steps of a session, and of the evidence against a PNode."""
