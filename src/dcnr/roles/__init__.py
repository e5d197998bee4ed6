"""The composition root: each kind of process, and the client, wired to its I/O implementations."""
