"""The platform layer for Windows 10 and 11."""
