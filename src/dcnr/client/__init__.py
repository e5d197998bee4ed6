"""The client library: register models, add data, train, follow sessions, and send inference requests."""
