"""A PNode's process (``main``), its state machine wired to real I/O, and the programs of its child processes."""
