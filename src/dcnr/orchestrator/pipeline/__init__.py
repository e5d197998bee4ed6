"""Pipeline-parallel training: microbatches flow through the stages of a placement."""
