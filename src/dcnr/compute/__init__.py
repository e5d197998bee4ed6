"""Training arithmetic in torch. Import and call :mod:`dcnr.compute.environment` before torch is imported."""
