"""The data model of a training session: recipe, record, log, checkpoint and dataset manifests, releases and events."""
