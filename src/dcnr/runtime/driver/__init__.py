"""The asyncio side of a process: the driver around a state machine, its ports, and its compute workers."""
