"""``dcnr people``: the people who use, correct and choose the model, each with a personal key."""

from __future__ import annotations

from typing import Annotated
from urllib.parse import urlsplit

import typer

from dcnr.cli.connection import open_client
from dcnr.cli.erasure import erase
from dcnr.cli.examples import tell_corrections
from dcnr.cli.gateway import parse_url, warn_of_plain_http
from dcnr.cli.layers import has_subcommand
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.invitations import print_invitations, print_qr_code, unconfirmed_warnings
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.output import (
    confirm_or_exit,
    moment,
    number,
    print_fields,
    print_json,
    print_result,
    print_table,
    say,
    warn,
)
from dcnr.cli.show.standbys import reachability_warnings, warn_of
from dcnr.cli.standby import block
from dcnr.community.membership.reachability import is_private
from dcnr.community.people.directory import PEOPLE_MOST, key_sha256, no_key
from dcnr.community.people.joining import DAYS, DAYS_MOST, USES, link_id
from dcnr.errors import UsageError
from dcnr.gateway.links import JOIN, join_links, personal_links

_BLOCK = "Until it has caught up, its operator can refuse the old key with:  dcnr people block NAME"

app = typer.Typer(help="Add and remove the people who chat, correct and vote.", no_args_is_help=True)
app.command("block")(block)
app.command("erase")(erase)
link_app = typer.Typer(invoke_without_command=True)
app.add_typer(link_app, name="link")

NameArgument = Annotated[str, typer.Argument(help="The person's name.")]
UrlOption = Annotated[
    str,
    typer.Option(
        "--url", metavar="URL", help="The gateway's address in the link. Default: the one that it has announced."
    ),
]
_DEFAULT_URL = "http://127.0.0.1:8000"


@app.command("add")
def add(name: NameArgument, url: UrlOption = "", network: NetworkOption = None, json: JsonOption = False) -> None:
    """Add a person, and print a personal link and an API key. They are shown only once."""
    _print_key(name, url, network, json, renew=False)


@app.command("renew")
def renew(name: NameArgument, url: UrlOption = "", network: NetworkOption = None, json: JsonOption = False) -> None:
    """Replace a person's lost or leaked key. Submissions and ballots stay with the person, who is confirmed by this."""
    _print_key(name, url, network, json, renew=True)


def _print_key(name: str, url: str, network: str | None, json: bool, *, renew: bool) -> None:
    url = url and parse_url(url, "--url")
    with open_client(network) as net:
        servers = net.server_urls()  # The key is shown only once, so nothing that can fail comes after it.
        new = net.add_person(name, renew=renew)
        base = url or new.url or _DEFAULT_URL
        link, *others = personal_links(new.key, base, (*servers, *new.standby_urls))
        if json:
            fields = {"name": new.name, "link": link, "key": new.key, "base_url": f"{base}/v1"}
            print_json(fields | {"standby_links": others})
        else:
            spare = {f"standby link {number}": other for number, other in enumerate(others, 1)}
            print_fields({"link": link, **spare, "API key": new.key, "base URL": f"{base}/v1"})
            print_qr_code(link)
            warn(
                f"Send the link{'s' if others else ''} to {new.name} alone: whoever has {'one' if others else 'it'} can act as this person."
            )
            _warn_of_address(url or new.url)
        if status := tell_mirrored(net, "people", _BLOCK if renew else ""):
            warn_of(reachability_warnings(status))


def _warn_of_address(url: str) -> None:
    from dcnr.gateway.web_server import plain_url

    if not url:
        warn(
            "No gateway has announced its address: start one with `dcnr up --http` or `dcnr gateway --public-url URL`."
        )
    warn_of_plain_http(url or _DEFAULT_URL)
    if url.startswith("https:") and is_private(urlsplit(url).netloc):
        warn(f"Browsers warn of this address at first. Send this along, which has pictures:  {plain_url(url)}")


@app.command("list")
def list_people(network: NetworkOption = None, json: JsonOption = False) -> None:
    """List the people. Shows first who waits for confirmation, and the validated work of their machines."""
    with open_client(network) as net:
        people = net.people()
    if json:
        for person in people:
            fields = {name: getattr(person, name) for name in ("name", "added_unix_s", "named", "machines", "flops")}
            print_json(
                fields | {"confirmed": not person.unconfirmed, "link": person.link, "organizer": person.organizer}
            )
    elif people:
        print_table(
            ("name", "added", "confirmed", "link", "named in provenance", "machines", "validated FLOP"),
            (
                (
                    f"{person.name} (organizer)" if person.organizer else person.name,
                    moment(person.added_unix_s).split()[0],  # With the time, a row would not fit a terminal.
                    "no" if person.unconfirmed else "yes",
                    person.link or "-",
                    "yes" if person.named else "no",
                    person.machines,
                    number(person.flops),
                )
                for person in sorted(people, key=lambda person: not person.unconfirmed)
            ),
        )
        warn_of(unconfirmed_warnings(sum(person.unconfirmed for person in people)))
    else:
        warn("Nobody has been added yet: `dcnr people add NAME` does that, and `dcnr people link` lets people join.")


@app.command("confirm")
def confirm(
    names: Annotated[
        list[str] | None, typer.Argument(metavar="NAME...", help="Names that `dcnr people list` shows.")
    ] = None,
    everybody: Annotated[
        bool, typer.Option("--all", help="List everybody who waits, and ask whether to confirm them.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="With --all, do not ask.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Let in people who have joined by a link. They can then read all documents, chat, review and vote.

    Anybody can type any name, so ask them first whether they have joined.
    """
    if bool(names) == everybody:
        raise UsageError("expected either names or --all")
    with open_client(network) as net:
        for name in names or _agreed([person.name for person in net.people() if person.unconfirmed], yes=yes):
            confirmed = net.confirm_person(name)
            line = f"{confirmed} is confirmed, and can chat, review, and take part in the votes that are opened from now on"
            print_result(json, {"confirmed": confirmed}, line)
        tell_mirrored(net, "people")


def _agreed(waiting: list[str], *, yes: bool) -> list[str]:
    """Returns the names of those who wait, unless the user does not want to confirm them all."""
    if not waiting:
        warn("Nobody waits for confirmation.")
    elif not yes:
        warn(f"Waiting: {', '.join(waiting)}")
        confirm_or_exit(f"Let {_people(len(waiting))} read all documents?", "--all", "nobody was confirmed")
    return waiting


@app.command("organizer")
def organizer(
    name: NameArgument,
    end: Annotated[bool, typer.Option("--end", help="Make the organizer an ordinary member again.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Let a person run the community from a browser.

    The person's own link then opens the page "Organize": people, documents, training, votes and health. The charter and the trust in machines
    stay with their keys. Only a producer appoints, renews or removes an organizer.
    """
    with open_client(network) as net:
        name = net.set_organizer(name, not end)
        line = f"{name} is no organizer" if end else f'{name} is an organizer, and finds "Organize" in the page\'s menu'
        print_result(json, {"name": name, "organizer": not end}, line)
        tell_mirrored(net, "people")


@app.command("remove")
def remove(
    name: NameArgument,
    withdraw: Annotated[
        bool, typer.Option("--withdraw", help="Also withdraw the person's submissions. Frozen datasets keep them.")
    ] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Remove a person. That ends the person's key at every gateway, and all that the person's machines may read."""
    with open_client(network) as net:
        removed = net.remove_person(name, withdraw=withdraw)
        submissions = "are withdrawn" if withdraw else "stay, and those that wait leave the review queue"
        print_result(json, {"removed": removed}, f"{removed} is removed; the submissions {submissions}")
        if locked_out := [person.name for person in net.people() if person.key_sha256 == no_key(person.person)]:
            warn(
                f"The links that a removed organizer has made have ended. `dcnr people renew NAME` is needed for: {', '.join(locked_out)}"
            )
        if withdraw:
            warn("The name, the reasons of reviews, and the texts in frozen datasets and trained releases remain.")
            warn("To see which, and to delete the name, the reasons and the datasets:  dcnr people erase NAME")
            tell_corrections(net)
        tell_mirrored(net, "people", _BLOCK)


@link_app.callback()
def create_link(
    context: typer.Context,
    uses: Annotated[int, typer.Option(min=1, max=PEOPLE_MOST, help="Number of people who can join.")] = USES,
    days: Annotated[float, typer.Option(min=0.001, max=DAYS_MOST, help="Days for which the link is valid.")] = DAYS,
    url: UrlOption = "",
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Print a link by which people join, or manage such links. On a terminal, the link is also shown as a QR code.

    Whoever joins by it waits until an organizer or `dcnr people confirm` lets them in, and reads nothing before that.
    """
    if has_subcommand(context):
        return
    url = url and parse_url(url, "--url")
    with open_client(network) as net:
        new = net.create_join_link(uses, days)
        link, *others = join_links(new.secret, url or new.url or _DEFAULT_URL, net.server_urls())
        if json:
            print_json({"link": link, "other_links": others, "id": new.id, "uses": uses, "days": days})
        else:
            say("\n".join((link, *others)))
            print_qr_code(link)
            if others:
                warn("Each link leads to another server. Pass on all: a first visit needs a server that runs.")
            warn(f"For {_people(uses)}, valid for {days:g} day{'s' if days != 1 else ''}.")
            warn("They wait until you let them in, on the organizers' page or with:  dcnr people confirm NAME")
            warn(f"To end it:  dcnr people link revoke {new.id}")
            _warn_of_address(url or new.url)
        tell_mirrored(net, "people")


@link_app.command("list")
def list_links(network: NetworkOption = None, json: JsonOption = False) -> None:
    """List the join links and how many people have joined by each."""
    with open_client(network) as net:
        known = net.join_links()
    print_invitations({link.link: link for link in known.links}, known.unix_s, "people", json)
    if not known.links and not json:
        warn("There is no join link yet: `dcnr people link` makes one.")


@link_app.command("revoke")
def revoke_link(
    link: Annotated[str, typer.Argument(help="The link, or its id, which `dcnr people link list` shows.")],
    people: Annotated[
        bool,
        typer.Option(
            "--people",
            help="Also remove everybody who has joined by it, confirmed or not, and delete their submissions that are not approved.",
        ),
    ] = False,
    unconfirmed: Annotated[
        bool, typer.Option("--unconfirmed", help="Like --people, but confirmed people stay.")
    ] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Revoke a join link, so that nobody else can join by it."""
    if secret := link.partition(JOIN)[2]:
        link = link_id(key_sha256(secret))
    with open_client(network) as net:
        before = net.people()
        id = net.revoke_join_link(link, people=people, unconfirmed=unconfirmed).link
        staying = {person.person: person for person in net.people() if person.link == id}
        removed = [person.name for person in before if person.link == id and person.person not in staying]
        print_result(json, {"revoked": id, "removed": removed}, f"link {id} is revoked")
        if removed:
            warn(f"Removed, with their submissions that were not approved: {', '.join(removed)}")
        if staying and people:
            warn(
                f"Organizers stay, because only a producer removes them: {', '.join(person.name for person in staying.values())}"
            )
        elif staying and not unconfirmed:
            warn(
                f"{_people(len(staying))} joined by it and can stay. To remove them too:  dcnr people link revoke {id} --people"
            )
        tell_mirrored(net, "people", _BLOCK if people or unconfirmed else "")


def _people(count: int) -> str:
    return "1 person" if count == 1 else f"{count} people"
