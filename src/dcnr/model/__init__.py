"""Models as data: graphs of VNodes, and what a training run computes with them. Start at ``graph``.

- ``graph``, ``builder``, ``templates``: a model's definition, ``dcnr.Graph``, and ready-made models.
- ``node_type``, ``types``, ``catalogue``: what a node type is, the table of all types, and the built-in ones.
- ``analysis``, ``checks``, ``model``, ``rewrite``: a definition is checked, becomes a model, and is rewritten to run.
- ``memory``, ``memory_budget`` and the other ``*_memory`` modules: what a model needs on a machine.
- ``recipe``: the options, optimizers, dataset and order of examples of a training run.
- ``requests``: the requests and outputs of the inference engine.
- ``io``: YAML model files, and packages with further node types.
"""
