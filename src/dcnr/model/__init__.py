"""Models as data: the graph, its validation, node types, and memory and compute estimates. Only :mod:`dcnr.model.io` does I/O."""
