"""The asyncio side of a process: the driver around a state machine, its ports, compute workers, and local networks of processes."""
