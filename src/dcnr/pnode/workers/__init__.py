"""Runs the engine for the state machines: the executors of their compute tasks, and the serving processes of a PNode."""
