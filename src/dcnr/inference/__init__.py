"""The inference engine: continuous batching, chunked prefill, prefix caching, the KV cache, sampling and detokenization.

A serving process runs ``loop``, which calls ``engine.Engine.step``: schedule (``scheduler``), run (``model_runner``), post-process. The
model is computed by ``decoder`` from ``layers``, ``kv_cache`` and ``kernels``. ``processes`` and ``serving_process`` are the PNode's side.
"""
