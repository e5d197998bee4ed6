"""The platform layer for Linux and macOS."""
