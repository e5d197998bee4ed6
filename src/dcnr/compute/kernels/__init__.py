"""Native kernels that give the same bits on every CPU, for any batch and any number of threads, and the packed weights that they read.

They are written in a small vector ``language``, and compiled at start by LLVM for a ``target``. ``binding`` validates their arguments, and
``program`` runs lists of calls on several threads. ``docs/design/kernels.md`` has the rules that keep the bits equal.
"""
