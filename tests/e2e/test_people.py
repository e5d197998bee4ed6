"""A community's week in a real browser, with real processes and a tiny model: correct, review, train, vote, promote, roll back."""

import asyncio
import csv
import json
from contextlib import suppress

import aiohttp
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.compute.formats import read_pretrained
from dcnr.runtime.local.supervisor import LocalNetwork, OrchestratorSetup
from tests import small_qwen3
from tests.gateway.dashboard.browser import browser, overflowing_fonts, shows
from tests.waiting import until

ANSWER = "ok"
MARKUP = "=1+1 <img src=x onerror=alert(1)> \x1b[2J secret"
BEN = "Ben <b>[x](y)"
UPLOAD = "Our questions\r\n\r\nQUESTION;Answer\r\n" + "".join(f"Größe {n}?;{ANSWER}\r\n" for n in range(20))


@pytest.fixture
def local(tmp_path, monkeypatch):
    monkeypatch.setattr(LocalNetwork, "main", "tests.e2e.short_ballots")
    options = {
        "community": True,
        "orchestrator_setup": OrchestratorSetup(mirror=str(tmp_path / "mirror")),
        "gateway": ("--listen", "127.0.0.1:0"),
    }
    with LocalNetwork(tmp_path / "network", 2, **options) as network:
        with dcnr.connect(network.address) as net:
            net.add_release(read_pretrained(small_qwen3.write(tmp_path / "model")), name="base")
        yield network


@pytest.fixture
def run(local):
    async def invoke(*words, code=0):
        env = {"DCNR_NETWORK": local.address}
        done = await asyncio.to_thread(CliRunner().invoke, app, list(map(str, words)), env=env)
        assert done.exit_code == code, (done.output, done.exception)
        return json.loads(done.stdout) if "--json" in words else done.output

    return invoke


async def fits(page, view):
    """Checks that a view needs no sideways scrolling."""
    assert await overflowing_fonts(page) == [], view


async def press(page, name):
    await page.get_by_role("button", name=name, exact=True).last.click()


async def visit(page, person, view):
    await page.goto(person["link"])
    await page.locator(".who", has_text=person["name"]).wait_for()
    assert "key" not in page.url
    await page.goto(f"{page.url}#/{view}")


async def call(person, path, **body):
    """Status and reply of a request with a person's key, which is repeated until an orchestrator answers."""
    url, headers = person["base_url"].removesuffix("v1") + path, {"Authorization": f"Bearer {person['key']}"}
    async with aiohttp.ClientSession(headers=headers) as session:
        while True:
            async with session.post(url, json=body) if body else session.get(url) as response:
                if response.status not in (429, 503):
                    return response.status, await response.json()
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.Event().wait(), 0.5)


def texts_in(folder):
    return b"".join(path.read_bytes() for path in (folder / "people").rglob("*") if path.is_file())


async def correct(page, ana, store):
    await visit(page, ana, "chat")
    await shows(page, "can read your messages.")
    await fits(page, "welcome")
    await page.get_by_label("Your message").fill("When?")
    await page.keyboard.press("Enter")
    await press(page, "Write a better one")
    await page.get_by_label("Better answer").fill(ANSWER)
    await page.locator(".audience summary").click()
    await shows(page, "datasets that were already made or exported keep it", "trained weights keep what they learned")
    await fits(page, "share")
    assert b"When?" not in texts_in(store)
    await press(page, "Submit")
    await shows(page, "Your answer. Submitted for review.")

    await visit(page, ana, "examples")
    await page.get_by_label("Or upload a file").set_input_files(
        {"name": "Club.CSV", "mimeType": "text/csv", "buffer": UPLOAD.encode("cp1252")}
    )
    await shows(page, "Share 20 examples?", "Größe 2?")
    await press(page, "Submit")
    await shows(page, "Your examples (21)")
    await page.get_by_label("Question").fill(MARKUP)
    await page.get_by_label("Good answer").fill(ANSWER)
    await press(page, "Preview")
    await press(page, "Submit")
    await shows(page, "Your examples (22)", "<img src=x onerror=alert(1)>")
    await fits(page, "examples")


async def submit_through_a_crash(local, cem):
    """Submits six examples at once, and kills the orchestrator after the first acknowledgement."""
    examples = [{"prompt": [{"role": "user", "content": f"Spam {n}"}], "chosen": "no"} for n in range(6)]
    calls = [asyncio.create_task(call(cem, "api/v1/submissions", examples=[one])) for one in examples]
    await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
    await asyncio.to_thread(local.start_again, local.orchestrators[0])
    acknowledged = {reply["submissions"][0] for _, reply in await asyncio.gather(*calls)}
    own = (await call(cem, "api/v1/submissions"))[1]["submissions"]
    assert (len(own), {one["id"] for one in own}) == (6, acknowledged)


async def review(page, ben):
    await visit(page, ben, "review")
    for waiting in range(28, 0, -1):
        await page.get_by_text(f"{waiting} waiting", exact=True).wait_for()
        await fits(page, "review")
        spam = await page.get_by_text("Spam").count()
        await page.keyboard.press("r" if spam else "a")
        if spam:
            await press(page, "Off topic")
    await shows(page, "Nothing waits for your review.")


async def vote(page, person, *, held_out=False, before=None):
    """Casts a ballot for the answer that the community has taught. Returns whether the vote is still open."""
    left = int((await page.get_by_text("of 20 ballots left").inner_text()).split()[0])
    if held_out:
        await press(page, "Take a test question")
    else:
        await page.get_by_label("Your question").fill(f"Größe {left}{len(person['name'])}?")
        await press(page, "Ask both")
    await page.get_by_label("Answer A").wait_for()
    a, b = [len(await page.get_by_label(f"Answer {side}").inner_text()) for side in "AB"]
    await fits(page, "ballot")
    if before is not None:
        await before()
    await press(page, "A is better" if a < b else "B is better")
    await page.get_by_text("Your ballot is in" if left == 20 else f"All {21 - left} of your ballots are in").wait_for()
    return bool(await page.get_by_text("Which answer is better?").count())


@pytest.mark.trial
@pytest.mark.timeout(600)
async def test_three_people_correct_review_train_vote_promote_and_roll_back(local, run, tmp_path):
    store, mirror = local.home / "store", tmp_path / "mirror"
    await run("model", "promote", "base")
    await run("charter", "propose", "--vote")
    ana, ben, cem = [await run("people", "add", name, "--json") for name in ("Ana", BEN, "Cem")]
    assert ana["key"].encode() not in texts_in(store)
    refusal = await run("invite", "--for", "Bob", code=2)
    assert "no person 'Bob'" in refusal
    assert "first:  dcnr people add Bob" in refusal
    await run("invite", "--for", BEN)
    with dcnr.connect(local.address) as net:  # The network's own PNodes stand in for those that would join.
        net.tie_invite(BEN, next(one.invite for one in net.invites().invites if one.joined))
    listed = [line.split()[-2] for line in (await run("people", "list")).splitlines()[1:]]
    assert listed == ["0", "2", "0"]

    async with browser(viewport={"width": 360, "height": 740}) as page:
        page.on("dialog", lambda dialog: dialog.accept())
        await correct(page, ana, store)
        await submit_through_a_crash(local, cem)
        assert "28 waiting for review" in await run("train", "current", "--data", "community", "--lora", code=1)
        await visit(page, ana, "review")
        await page.get_by_text("6 waiting").wait_for()  # None of her own.
        await review(page, ben)
        await visit(page, ben, "examples")
        await page.get_by_label("Name me").check()

        options = ("--lora", "--name", "week", "--steps", 24, "--lr", 0.02, "--batch-size", 4, "--eval-every", 12)
        trained = await run("train", "current", "--data", "community", *options, "--checkpoint-every", 12)
        assert "community-v1: 22 approved examples, of which 3 are held out" in trained
        assert "\x1b[2J" not in trained
        assert "demands a vote" in await run("model", "promote", "week", "--name", "v1", code=1)
        await run("vote", "open", "week", "--name", "v1")
        late = await run("people", "add", "Dana", "--json")
        assert (await call(late, "api/v1/vote/pair", question="Hi"))[0] == 403
        for path in ("v1/models/v1", "api/v1/releases/v1"):
            assert (await call(ana, path))[0] == 404

        await visit(page, ana, "vote")
        await shows(page, "You may still recognize the current model by its style")
        await vote(page, ana, held_out=True)
        await vote(page, ana, before=lambda: asyncio.to_thread(local.start_again, local.orchestrators[0]))
        await visit(page, ben, "vote")
        await vote(page, ben)
        assert "has not won vote 1 yet" in await run("model", "promote", "v1", code=1)
        await visit(page, cem, "vote")
        ballots = 4
        while await vote(page, cem):
            ballots += 1
        await shows(page, "The candidate has won")
        await page.get_by_text(f"List {ballots} ballots").click()
        await shows(page, "3 (you)", f"All {ballots - 3} of your ballots are in the tally")
        await fits(page, "tally")
        assert "next: dcnr model promote v1" in await run("vote", "show")
        tally = await run("vote", "show", "--json")
        assert (len(tally["ballots"]), tally["voters"], tally["electorate"]) == (ballots, 3, 3)

        await run("model", "promote", "v1")
        await visit(page, cem, "releases")
        await page.get_by_role("link", name="v1").click()
        await shows(
            page, "community-v1, handle", "1 unnamed person", BEN, "at step 24", "Number 1: The candidate has won"
        )
        await shows(page, "checked by other machines", "Machines lent by", "Recipe")
        await fits(page, "provenance")
        await run("model", "export-hf", "v1", tmp_path / "v1")
        card = (tmp_path / "v1" / "README.md").read_text()
        assert f"**Reviewed by:** `{BEN}`" in card
        assert "Ana" not in card
        assert "**Vote:** number 1, won" in card

        await run("data", "export", "community", tmp_path / "export")
        (pair,) = (json.loads(path.read_text()) for path in (tmp_path / "export" / "preferences").iterdir())
        setting, question = pair["prompt"]
        assert (setting["role"], "Today is" in setting["content"]) == ("system", True)
        assert (question["role"], question["content"], pair["chosen"][0]["content"]) == ("user", "When?", ANSWER)
        with (tmp_path / "export" / "examples.csv").open(encoding="utf-8-sig", newline="") as file:
            assert [row["question"] for row in csv.DictReader(file)][-1] == "'" + MARKUP.replace("\x1b", "\\u001b")

        assert b"secret" in texts_in(mirror)
        await visit(page, ana, "examples")
        await page.get_by_role("button", name="Withdraw", exact=True).first.click()
        await page.get_by_role("dialog").get_by_role("button", name="Withdraw").click()
        await shows(page, "Your examples (21)")
        assert b"secret" not in texts_in(store)
        await asyncio.to_thread(until, lambda: b"secret" not in texts_in(mirror))

        assert "base is the current release" in await run("model", "rollback", "current")
        assert "a candidate gets one vote" in await run("vote", "open", "week", code=1)
        await run("people", "remove", "Cem")
        while (await call(cem, "v1/models"))[0] != 401:
            pass
        await page.goto(cem["link"])
        await shows(page, "This link or key is not valid", "It keeps the sign-in that it had.")

    renewed = await run("people", "renew", "Ana", "--json")
    while (await call(ana, "v1/models"))[0] != 401:
        pass
    assert (await call(renewed, "v1/models"))[0] == 200
    assert (await run("vote", "open", "week@12", "--name", "half", "--json"))["outcome"] == "open"
    assert (await run("vote", "close", "--json"))["outcome"] == "closed"
    assert "has not won vote 2" in await run("model", "promote", "half", code=1)
