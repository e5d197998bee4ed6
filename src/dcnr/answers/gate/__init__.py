"""The gate, by which a model says whether excerpts answer a question, and the calibration of its threshold."""
