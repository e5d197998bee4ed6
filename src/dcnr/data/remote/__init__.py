"""Data that a URI names: files on web servers, objects in S3 buckets, folders of the library ``datasets``."""
