"""The inference engine: continuous batching, chunked prefill, prefix caching, the KV cache, sampling and detokenization.

Start with :mod:`dcnr.inference.engine`, whose step is: schedule, run the decoder, sample.
"""
