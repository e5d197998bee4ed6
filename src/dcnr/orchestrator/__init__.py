"""The orchestrator's state machine: places VNodes on PNodes, tracks every step, and recovers from failures. It runs no model."""
