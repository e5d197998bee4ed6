"""Loads, serves and trains a model on one machine. Nothing here knows a network, a store or a session.

- ``llm``: ``dcnr.LLM``, all of this in the caller's process. ``oracle``: the reference trainer.
- ``datasets``: prepares tables, text and chats for training, also from web servers and buckets.
- ``formats``: imports and exports the model families of Hugging Face, and GGUF files.
- ``llama_cpp``: serves on a GPU, with llama.cpp's library.
- ``completions``: from an OpenAI request to tokens, and from tokens to text.
- ``qlora``: trains LoRA adapters on quantized weights, without torch.
- ``inference``: the inference engine, with its scheduler, KV cache and sampler.
- ``training``: gradients and optimizers, in torch or NumPy. ``library``: the functions that node types compute with.
- ``kernels``: the native kernels, which give the same bits on every CPU.
"""
