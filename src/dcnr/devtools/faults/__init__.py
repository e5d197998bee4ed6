"""Commands that cause faults on purpose: ``dcnr demo`` and ``dcnr chaos``."""
