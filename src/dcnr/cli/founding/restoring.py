"""``dcnr init --restore``: makes the orchestrator's home of a new server from a backup and its takeover.

The store is prepared in a folder beside its place. Saving the record commits the restore, so every later ``dcnr init`` completes it.
"""

from __future__ import annotations

import shutil
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from dcnr.base.platform.durable import remove, sync_folder
from dcnr.base.platform.progress_bar import progress_bar
from dcnr.base.platform.shell import quote
from dcnr.cli import takeover_files
from dcnr.cli.backup import completeness
from dcnr.cli.charter_drafts import countersigned, read_files
from dcnr.cli.founding import questions
from dcnr.cli.founding.record import RESTORED, Record, charter_file, folder
from dcnr.cli.identity import open_identity, own_key
from dcnr.cli.show.output import printable, say, warn
from dcnr.cli.show.standbys import ADVISED, advise_on_replaced
from dcnr.community.membership.identity import peer_of
from dcnr.community.membership.reachability import has_domain
from dcnr.errors import DCNRError, Refused, Unavailable, UsageError
from dcnr.gateway.web_server import plain_url
from dcnr.orchestrator.process.backup import Verified
from dcnr.orchestrator.process.succession import gateway_urls
from dcnr.runtime.driver.keys import copy_key
from dcnr.runtime.home.home import community_of
from dcnr.runtime.process.joining import known_charters
from dcnr.runtime.process.state import client_key, joined_home
from dcnr.runtime.store.backup.copying import unpack
from dcnr.runtime.store.mirror.continuing import lineage_of
from dcnr.runtime.store.standby.takeover import prepare

if TYPE_CHECKING:
    from dcnr.runtime.home.charter_files import Draft

_SIGNED_HERE = "signed_here"
"""The answer in the record which says that the takeover was signed with ``--key``."""
_SET_AGAIN = """\
A backup has no secrets and no options. Set these again, if the old server had them:
  - API keys of programs, in {keys}. Personal keys and links work as before
  - a mirror or a bucket, metrics, and other options of the services, with `dcnr service install`
  - a PNode that ran the model on that machine: a governor's `dcnr invite --trusted` admits a new one
  - firewall rules for TCP port 50050 and the pages
Copies and standbys deliver the changes after the backup: `dcnr status` shows those that need a governor.
Until then, keys that were removed after the backup work again. If no copy will connect, repeat the removals.
A machine that has joined after the backup needs an invite again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Restore:
    """The options of a restore. ``key``: the file of a governor's key. ``incomplete``: it goes on without weights that cannot be had."""

    file: Path
    key: Path | None
    incomplete: bool
    yes: bool

    def check(self, backup: Verified) -> None:
        """Raises :class:`DCNRError` if this machine, the key or the files beside the backup do not fit it. It writes nothing."""
        joined, community = community_of(joined_home()), backup.charters.community
        if joined is not None and joined.community != community:
            raise Refused(f"{self.file} is of another community than this machine's PNode: run `dcnr leave` first")
        if self.key is not None and not self.key.is_file():
            raise UsageError(f"--key: file not found: {self.key}")
        if takeover_files.charter_file(self.file).exists() or takeover_files.key_file(self.file).exists():
            self._read_takeover(backup)

    def takeover(self, backup: Verified) -> Draft:
        """Returns the takeover beside the backup with all signatures, after writing or signing it if necessary. Raises :class:`DCNRError`."""
        signer = open_identity(self.key) if self.key or own_key() else None
        path = takeover_files.charter_file(self.file)
        if path.exists():
            draft = self._read_takeover(backup)
            if signer and draft.proposal and any(signer.key.hex() in needed.keys for needed in draft.proposal.missing):
                takeover_files.save(path, draft := countersigned(draft, signer))
        else:
            draft = takeover_files.propose(self.file, backup.charters, signer)
        if draft.proposal is not None:
            raise Refused(
                f"nothing was restored: the takeover needs {draft.proposal.lacks}.\n"
                f"Copy {path} to these governors, who each run:  dcnr charter sign {quote(path.name)}\n"
                "Then copy it back, and repeat this command. Or add --key with a file of `dcnr identity backup`"
            )
        return draft

    def _read_takeover(self, backup: Verified) -> Draft:
        path, key = takeover_files.charter_file(self.file), takeover_files.key_file(self.file)
        for needed, other in ((path, key), (key, path)):
            if not needed.is_file():
                raise UsageError(f"file not found: {needed}. Copy it too, or delete {other} to begin a new takeover")
        try:
            draft = read_files([path])
            if draft.charters.community != backup.charters.community:
                raise Refused(f"it is of another community, {draft.newest.charter.name!r}")
            if not draft.newest.charter.takeover or draft.newest.charter.orchestrators != (self._server_key(),):
                raise Refused(f"it is no takeover by the key in {key}")
            if draft.proposal is None:
                known_charters(backup.charters).following(draft.envelopes)
        except DCNRError as error:
            raise Refused(
                f"{path} does not fit {self.file}: {error}. A governor signs a new one with `dcnr backup FILE --takeover`"
            ) from error
        return draft

    def _server_key(self) -> str:
        return open_identity(takeover_files.key_file(self.file)).key.hex()

    async def make_home(self, backup: Verified, takeover: Draft, record: Record) -> None:
        """Writes the store, the key and the record. A failure before the record leaves none of them. Raises :class:`DCNRError`."""
        home, staged = folder().parent, _staged_store()
        shutil.rmtree(staged, ignore_errors=True)
        try:
            with progress_bar() as progress:
                store = await unpack(backup.archive, backup.description, staged, progress)
                if backup.description.omitted:
                    from dcnr.orchestrator.process.hub_weights import download

                    async for problem in download(store, backup.description, progress):
                        if not self.incomplete:
                            raise Unavailable(f"nothing was restored: {problem}. --incomplete goes on without it")
                        warn(f"warning: {problem}")
            await prepare(store, takeover.envelopes)
            warn("Checking the store, and continuing its sessions.")
            peer = peer_of(bytes.fromhex(self._server_key()))
            await lineage_of(store, peer, _tell_continued)
            remove(home / "key")
            copy_key(takeover_files.key_file(self.file), home / "key")
            takeover_files.save(charter_file(), takeover)
            (home / ADVISED).touch(0o600)  # That advice is about the governor's key, which is elsewhere.
        except BaseException:
            shutil.rmtree(staged, ignore_errors=True)
            raise
        if self.key is not None:
            record.answers[_SIGNED_HERE] = "yes"
        record.answers[RESTORED], record.done["charter"] = str(self.file.resolve()), []
        record.save()
        remove(takeover_files.key_file(self.file))

    def dispose_of_key(self, record: Record) -> None:
        """Offers to delete the file of ``--key``. Without a question, only a copy on the disk of a server on the internet is deleted."""
        if self.key is None or not self.key.is_file() or self.key.resolve() == client_key().resolve():
            return
        if open_identity(self.key).key.hex() not in read_files([charter_file()]).charters.current.keys:
            return
        agreed = record.answers["people"].lower() == "internet" and self.key.stat().st_dev == folder().stat().st_dev
        if not self.yes and sys.stdin.isatty():
            question = f"This server does not need your key. If you have another copy, delete {self.key}?"
            _, agreed = questions.prompt(question, questions.parse_yes, "yes" if agreed else "no")
        if agreed:
            self.key.resolve().unlink()
            warn(f"{self.key} is deleted: a server needs no governor's key.")


def _tell_continued(line: str) -> None:
    if not line.startswith("continuing store"):  # The user has been told the backup's age.
        warn(printable(line))


def _staged_store() -> Path:
    return folder() / "store"


def place_store() -> None:
    """Moves the store of a committed restore into its place, unless it is there."""
    if _staged_store().exists():
        _staged_store().rename(folder().parent / "store")
        sync_folder(folder().parent)


async def answers_in(backup: Verified, given: dict[str, str]) -> dict[str, str]:
    """Completes the options of ``dcnr init`` from a backup, and adds the old address of its pages as ``url``. Raises :class:`Refused`."""
    name, (url, *others) = backup.charters.current.name, await gateway_urls(backup.archive) or [""]
    if questions.parse_community_name(given.get("name", name)) != name:
        raise Refused(f"{backup.archive.url} has the community {name!r}, expected {given['name']!r}")
    warn(printable(f"{backup.archive.url} has the community {name}, with its pages at {url or 'no address'}."))
    warn(f"It {completeness(backup.description.complete_unix_s)}.")
    for other in others:
        warn(printable(f"Its second server is not restored, so links to {other} will not work."))
    place, answers = urlsplit(url), {"name": name, "url": url, "people": "lan"}
    if place.scheme == "https" and not place.port and has_domain(f"{place.hostname}:443"):
        answers |= {"people": "internet", "domain": str(place.hostname)}
    elif place.port:
        answers["http_port"] = str(place.port)
    return answers | given


def print_advice(record: Record, url: str, api_keys: Path) -> None:
    """Says what a restore has left to do. ``url``: the address of the pages on this server."""
    charters, old_url = read_files([charter_file()]).charters, record.answers["url"]
    say(f"\n{charters.current.name} is restored, with its pages at {url}.")
    if old_url in (url, plain_url(url)):
        say("Members' links and conversations, invites, PNodes and standbys go on by themselves.")
        if record.answers["people"].lower() == "lan":
            say("This server has a new certificate, of which browsers warn again.")
    else:
        say(f"Links lead to {old_url or 'another address'}, so members replace that part of theirs.")
        say("Their conversations stay there. PNodes and standbys that cannot find this server need a new invite.")
    say(_SET_AGAIN.format(keys=api_keys))
    if _SIGNED_HERE in record.answers:  # A governor's own machine knows the newest charter.
        name = quote(takeover_files.charter_file(Path(record.answers[RESTORED])).name)
        version = charters.current.version
        say(f"If the charter had a version after {version - 1}, machines refuse this server. Then a governor runs")
        say(f"`dcnr charter sign {name}` at home, and `dcnr charter publish {name}` here.")
        say("If there was a takeover or restore after this backup, that ends this server. Then a governor runs")
        say("`dcnr backup FILE --takeover` at home, and you restore again with its files, on an empty server.")
    previous = (earlier.charter for earlier in charters.versions if earlier.id in charters.current.previous)
    replaced = {key for charter in previous for key in charter.orchestrators}
    advise_on_replaced(sorted(replaced - {*charters.current.orchestrators}))
    if own_key() in charters.current.keys:
        warn(f"warning: {client_key()} is a governor's key. On a server, delete it once you have a copy elsewhere")
