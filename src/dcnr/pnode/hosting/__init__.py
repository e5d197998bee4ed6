"""Hosting the VNodes of a training session, as a pipeline stage or as an updater: tickets, state loading, snapshots and reports."""
