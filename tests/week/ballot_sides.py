"""Lets scripted voters recognize the candidate, whose answers may equal those of ``current`` after two steps.

DCNR tells nobody the side before a ballot is cast. So the test's own server loads this module into its Python, where it notes the gateway's
draw in a file. The draw stays random, and the tally shows whether the note was right.
"""

import os

VARIABLE = "BALLOT_SIDE_FILE"
SIDES = ("a", "b")


def observe():
    if VARIABLE not in os.environ:
        return
    import secrets

    path, choose = os.environ[VARIABLE], secrets.choice

    def choose_and_note(options):
        chosen = choose(options)
        if options == SIDES:
            with open(path, "w") as file:
                file.write(chosen)
        return chosen

    secrets.choice = choose_and_note
