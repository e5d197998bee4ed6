"""The operating system: home folders, clocks, memory limits, logs and other files that a process reads or writes."""
