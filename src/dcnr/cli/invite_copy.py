"""``dcnr invite --copy``: an invite whose one machine also keeps a copy of the store, as a standby that serves nobody."""

from __future__ import annotations

import secrets
import sys
from contextlib import redirect_stdout
from pathlib import Path
from typing import TYPE_CHECKING

from dcnr.cli.charter import write_new
from dcnr.cli.identity import open_identity
from dcnr.cli.show.charter import print_changes, say_next
from dcnr.cli.show.output import warn
from dcnr.community.membership.invite import SECRET_CHARACTERS, copy_seed

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.protocol.messages import InviteCreated, InviteInfo

CONTENTS = "everything: the people, their corrections and ballots, the documents, and the model"
"""What a copy of the store holds, for the user on whose disk it will be."""


class CopyGrant:
    """A new standby key, and the charter version that names it, which the user has signed. Making one changes nothing."""

    def __init__(self, net: Client) -> None:
        from dcnr.cli.charter_drafts import amended
        from dcnr.community.membership.identity import peer_of
        from dcnr.community.trust.amendments import Amendment
        from dcnr.runtime.driver.keys import PrivateKey
        from dcnr.runtime.home.charter_files import read_draft

        self._net = net
        self._join_key = secrets.token_hex(SECRET_CHARACTERS // 2)
        self._secret = secrets.token_hex(SECRET_CHARACTERS // 2)
        key = PrivateKey(copy_seed(self._join_key, self._secret)).key
        self.standby = peer_of(key)
        draft = amended(read_draft(net.charters()), Amendment(added={"standbys": [key.hex()]}), open_identity())
        assert draft is not None
        self._draft = draft

    def invite(self, valid_s: float) -> InviteCreated:
        """Stores the invite."""
        return self._net.invite_copy(valid_s, self._join_key, self._secret, self.standby)

    def propose(self) -> None:
        """Publishes the charter version, or writes it to a file if it needs more signatures."""
        draft = self._draft
        with redirect_stdout(sys.stderr):  # Standard output has only the invite.
            print_changes(draft)
        if draft.proposal is None:
            warn(f"Version {self._net.publish_charter(draft.charters.envelopes)} of the charter applies.")
            return
        say_next(draft, write_new(Path(f"charter-{draft.newest.charter.version}-{self.standby[:12]}.json"), draft))
        warn("The machine can join now. It begins to copy when `dcnr charter publish` has made this version apply.")


def warn_of_lasting_copy(net: Client, invite: InviteInfo) -> None:
    """Says how the role ends that an invite has granted, if the charter still names that copy."""
    if invite.standby and any(state.peer == invite.standby for state in net.status().standbys):
        warn(
            f"The charter still lets the machine of invite {invite.invite} copy the store. To end that:  "
            f"dcnr charter propose --remove-standby {invite.standby[:12]}"
        )
