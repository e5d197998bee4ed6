"""The processes of an orchestrator (``main``), a standby and a copy: their state machines, wired to real I/O."""
