"""The inference engine: continuous batching, chunked prefill, prefix caching, the KV cache, sampling and detokenization.

A step of ``engine.Engine`` is: schedule (``scheduler``), run (``model_runner``), post-process. The
model is computed by ``decoder`` from ``layers``, ``kv_cache`` and ``kernels``. :mod:`dcnr.pnode.workers.serving` drives it for a PNode, and
:mod:`dcnr.compute.llm` in the caller's process.
"""
