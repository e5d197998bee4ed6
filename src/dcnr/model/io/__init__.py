"""Reads models from outside: YAML model files, and node types of installed packages. The rest of :mod:`dcnr.model` does no I/O."""
