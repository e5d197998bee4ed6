"""Output of commands: tables, JSON and log files."""
