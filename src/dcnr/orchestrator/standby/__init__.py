"""The role of a standby: an orchestrator on a mirror, which serves releases and decides nothing."""
