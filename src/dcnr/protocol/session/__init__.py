"""The data model of a training session: record, log, checkpoint manifests, releases and events. :mod:`dcnr.model.recipe` has its recipe."""
