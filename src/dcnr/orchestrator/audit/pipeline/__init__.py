"""Audits of pipeline-parallel training: sampled recomputation of a stage's steps, and twins that compute every step."""
