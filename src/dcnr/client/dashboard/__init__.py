"""The data behind a gateway's dashboard. All of it is JSON without null, and has a bounded size."""
