"""A community's documents, from a file to the passages that answers quote. Only ``readers`` does I/O.

- ``readers``: one reader for each file format, and the sandbox that they run in.
- ``grounding``: the prompts that show passages to a model, and the citations of its answer.
- ``content``: passages, quotes, editions, and a document's date.
- ``language``: words, sentences, dates and questions in any language.
- ``calls``, ``encoder_pieces``: how documents and their encoder travel in calls.
"""
