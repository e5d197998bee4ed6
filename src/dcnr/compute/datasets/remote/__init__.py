"""Remote data, named by URI: files on web servers, objects in S3 buckets, and folders of the ``datasets`` library."""
