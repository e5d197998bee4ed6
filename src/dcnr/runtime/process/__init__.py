"""What the processes of all roles share: start and end, keys and charters, and the pipes of child processes."""
