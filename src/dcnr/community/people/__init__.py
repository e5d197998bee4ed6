"""The people of a network, their submissions and their votes, as state machines over three logs in the store.

::

    people/directory/<20 digits>      who was added and removed, with the hashes of their keys
    people/submissions/<20 digits>    submissions by hash, their reviews, moderation and withdrawals, and frozen dataset versions
    people/texts/<sha256>.json        the text of an example, until it is withdrawn
    people/documents/<sha256>.json    the passages of a document, likewise
    people/labels/<id>.json           a name or a reason of a log entry, until its person is erased
    people/withdrawn/<id>             the tombstone of a text or label, by which the mirror deletes its copy
    people/votes/<20 digits>          votes and their ballots

Each state machine has methods that check a request and return the entry to append, or ``None`` if the log has it already. So every request
is idempotent. Its method ``take`` applies an entry. ``votes`` counts ballots, by the statistical test in ``sequential``.
"""
