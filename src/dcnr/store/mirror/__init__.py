"""A second store: the copy, its continuation after the loss of the first one, and the check of either. All of it uses stores through
their port, so the simulator runs it as it is."""
