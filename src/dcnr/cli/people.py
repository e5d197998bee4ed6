"""``dcnr people``: the people who use, correct and choose the model, each with a personal key."""

from __future__ import annotations

from typing import Annotated
from urllib.parse import urlencode

import typer

from dcnr.cli.connection import open_client
from dcnr.cli.gateway import parse_url, warn_of_plain_http
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.output import moment, number, print_fields, print_json, print_result, print_table, warn
from dcnr.cli.show.standbys import reachability_warnings, warn_of
from dcnr.cli.standby import block

_BLOCK = "Until it has caught up, its operator can refuse the old key with:  dcnr people block NAME"

app = typer.Typer(help="Add and remove the people who chat, correct and vote.", no_args_is_help=True)
app.command("block")(block)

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
    """Replace a person's lost or leaked key. Submissions and ballots stay with the person."""
    _print_key(name, url, network, json, renew=True)


def _print_key(name: str, url: str, network: str | None, json: bool, *, renew: bool) -> None:
    url = url and parse_url(url, "--url")
    with open_client(network) as net:
        new = net.add_person(name, renew=renew)
        base = url or new.url or _DEFAULT_URL
        standbys = [standby for standby in new.standby_urls if standby != base]
        # The key comes first, where the pages of older gateways expect it.
        link = f"{base}/#{urlencode([('key', new.key), *(('standby', each) for each in standbys)], safe=':/')}"
        others = [f"{standby}/#key={new.key}" for standby in standbys]
        if json:
            fields = {"name": new.name, "link": link, "key": new.key, "base_url": f"{base}/v1"}
            print_json(fields | {"standby_links": others})
        else:
            spare = {f"standby link {number}": other for number, other in enumerate(others, 1)}
            print_fields({"link": link, **spare, "API key": new.key, "base URL": f"{base}/v1"})
            warn(
                f"Send the link{'s' if others else ''} to {new.name} alone: whoever has {'one' if others else 'it'} can act as this person."
            )
            if not (url or new.url):
                warn(
                    "No gateway has announced its address: start one with `dcnr up --http` or `dcnr gateway --public-url URL`."
                )
            warn_of_plain_http(base)
        if status := tell_mirrored(net, "people", _BLOCK if renew else ""):
            warn_of(reachability_warnings(status))


@app.command("list")
def list_people(network: NetworkOption = None, json: JsonOption = False) -> None:
    """List the people, with the validated work of their machines."""
    with open_client(network) as net:
        people = net.people()
    if json:
        for one in people:
            print_json({name: getattr(one, name) for name in ("name", "added_unix_s", "named", "machines", "flops")})
    elif people:
        print_table(
            ("name", "added", "named in provenance", "machines", "validated FLOP"),
            (
                (one.name, moment(one.added_unix_s), "yes" if one.named else "no", one.machines, number(one.flops))
                for one in people
            ),
        )
    else:
        warn("Nobody has been added yet: `dcnr people add NAME` does that.")


@app.command("remove")
def remove(
    name: NameArgument,
    withdraw: Annotated[bool, typer.Option("--withdraw", help="Also delete all of the person's submissions.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Remove a person. The key stops working within seconds at every gateway; the person's machines stay members."""
    with open_client(network) as net:
        removed = net.remove_person(name, withdraw=withdraw)
        submissions = "are deleted" if withdraw else "stay"
        print_result(json, {"removed": removed}, f"{removed} is removed; the submissions {submissions}")
        tell_mirrored(net, "people", _BLOCK)
