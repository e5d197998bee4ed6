"""Commands that inject faults into real processes: ``dcnr demo`` and ``dcnr chaos``."""
