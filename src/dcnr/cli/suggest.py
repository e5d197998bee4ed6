"""``dcnr model suggest``: which of the recommended models the PNodes can serve and fine-tune."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, NetworkOption, PnodesOption
from dcnr.cli.show.output import print_json, print_table, say, size

_PLACEMENTS = {"whole": "on {} PNode{}", "split": "only split, over {} PNode{}", "group": "only in a group"}


def suggest(pnodes: PnodesOption = None, network: NetworkOption = None, json: JsonOption = False) -> None:
    """Suggest models that the PNodes can serve and fine-tune.

    Predicts the memory, the tokens per second and the hours of fine-tuning for a few recommended models. Downloads nothing.
    """
    from dcnr.cli.planning.candidates import read_pnodes, usable
    from dcnr.cli.planning.recommended import (
        FOR_DOCUMENTS,
        FOR_DOCUMENTS_CONFIG,
        RECOMMENDED,
        VARIANT,
        in_q4_k_m,
        unquantized,
    )
    from dcnr.cli.planning.suggestions import DATA, fine_tuning_forecast, serving_forecast, stored_bytes

    if pnodes is None:
        with open_client(network) as net:
            candidates = tuple(usable(net.nodes()))
    else:
        candidates = read_pnodes(pnodes)
    models = {name: in_q4_k_m(config) for name, config in RECOMMENDED.items()}
    found: list[dict[str, Any]] = [
        {
            "model": name,
            "precision": VARIANT,
            "parameters": model.parameter_count,
            "active_parameters": model.active_parameter_count,
            "size_bytes": stored_bytes(model),
            "serving": serving_forecast(model, candidates),
            "fine_tuning": fine_tuning_forecast(model, candidates),
        }
        for name, model in models.items()
    ]
    serving = serving_forecast(unquantized(FOR_DOCUMENTS_CONFIG), candidates)
    if json:
        documents = {"model": FOR_DOCUMENTS, "precision": "int8", "serving": serving}
        print_json({"examples": DATA.train, "tokens": DATA.mean_tokens, "models": found, "documents": documents})
        return
    free = size(sum(one.group_bytes for one in candidates))
    say(
        f"All figures are predictions, for {len(candidates)} PNode{'s' if len(candidates) != 1 else ''} with {free} free."
    )
    if not candidates:
        say("Start one with `dcnr pnode` or `dcnr join`, or describe machines with --pnodes FILE.")
    say(f"\nServing in the precision {VARIANT}: one sequence of {DATA.mean_tokens} tokens")
    print_table(
        ("model", "download", "memory", "tokens/s", "fits"),
        ((one["model"], size(one["size_bytes"]), *_cells(one["serving"], "tokens_per_s")) for one in found),
    )
    epochs = found[0]["fine_tuning"]["epochs"]
    say(f"\nFine-tuning with --lora: {epochs} epochs over {DATA.train} examples of {DATA.mean_tokens} tokens")
    print_table(
        ("model", "memory", "hours", "fits"), ((one["model"], *_cells(one["fine_tuning"], "hours")) for one in found)
    )
    say("\nTry one with `dcnr chat MODEL`, or fine-tune it with `dcnr train MODEL --lora --data FILE`.")
    say("\nRecommended for answers from documents, in the precision int8")
    print_table(("model", "memory", "tokens/s", "fits"), [(FOR_DOCUMENTS, *_cells(serving, "tokens_per_s"))])
    if serving["placement"] is None:
        say("It does not fit, and the models that do may be too small for documents.")
    say("SmolLM2-1.7B is wrong more often. Measure others with `dcnr eval MODEL --documents --data FILE`.")


def _cells(forecast: Mapping[str, Any], figure: str) -> tuple[str, str, str]:
    """Formats the memory of a forecast, its ``figure``, and its placement."""
    memory, count = size(forecast["memory_bytes"]), len(forecast["pnodes"])
    if forecast["placement"] is None:
        return memory, "-", "no"
    placement = _PLACEMENTS[forecast["placement"]].format(count, "s" if count > 1 else "")
    return memory, f"{forecast[figure]:.1f}", placement + (", with its GPU" if forecast.get("gpu") else "")
