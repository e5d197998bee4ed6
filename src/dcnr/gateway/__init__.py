"""The members' door: the OpenAI-compatible HTTP API, the pages, and answers from documents.

- ``process``, ``web_server``, ``https``: the process, its web server, and its certificates.
- ``application`` joins the endpoints, which have a file for each group, such as ``chat_completions`` and ``ballots``.
- ``routes``, ``middleware``: who may call a route. ``personal_keys``: each person's key and rate limit.
- ``admission``, ``fair_queue``: how many requests may be open, and whose is next.
- ``generation``, ``text_models``: the run of a request, and the model that answers it.
- ``answers``: the search in a community's documents, and the quotes of an answer.
- ``static/``: the pages, whose scripts need no build.
"""
