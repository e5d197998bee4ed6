"""Training arithmetic, in torch or, for an int8 base, in NumPy. Import and call :mod:`dcnr.compute.training.environment` before torch is imported."""
