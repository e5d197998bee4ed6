"""Requests that create releases from uploaded weights or checkpoints, and that promote, roll back and delete them.

Every request is idempotent, because a client retries when the response was lost. All orchestrators of a store append to one log
(:mod:`dcnr.orchestrator.releases`), so a decision is made again after a lost race.
"""
