"""The members' door: the OpenAI-compatible HTTP API, the pages, and answers from documents.

- ``process``, ``web_server``, ``https``: the process, its web server, and its certificates.
- ``application`` joins the endpoints, which have a file for each group, such as ``chat_completions`` and ``ballots``.
- ``routes``, ``middleware``, ``admission``: who may call a route, and how often.
- ``generation``, ``text_models``: a request's turn, and the model that answers it.
- ``answers``: the search in a community's documents, and the quotes of an answer.
- ``static/``: the pages, whose scripts need no build.
"""
