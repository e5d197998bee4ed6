"""A network of child processes on one machine: their supervisor, fork servers, and a proxy that injects faults."""
