"""The HTTP gateway: models answer as those of OpenAI do, so the programs that people have can use them. It also has the page.

:mod:`~dcnr.gateway.application` joins the groups of endpoints, each of which has its own file, and
:mod:`~dcnr.gateway.middleware` decides which requests reach them.
"""
