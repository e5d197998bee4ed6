"""Audits of inference: trusted PNodes resample the responses of untrusted ones. Start at ``audits``."""
