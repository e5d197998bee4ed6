"""Replication of a store to a mirror, failover to the mirror, and checks of both. It only uses the store port, so the simulator runs it."""
