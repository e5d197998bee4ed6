"""The object store, in a folder or on an S3-compatible server, and a test that refuses unsuitable ones."""
