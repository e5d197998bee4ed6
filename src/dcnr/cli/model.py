"""``dcnr model``: model files, registered models and releases."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.cli import export, hub, model_check, release, suggest
from dcnr.cli.connection import open_client
from dcnr.cli.flags import training_flags
from dcnr.cli.options import JsonOption, MomentumOption, NetworkOption, OptimizerOption
from dcnr.cli.parsing import make_optimizer, read_model_file
from dcnr.cli.show.figures import as_json, print_figures
from dcnr.cli.show.output import print_fields, print_json, print_result, print_table, say
from dcnr.client.train_options import TrainOptions
from dcnr.errors import UnknownName, UsageError
from dcnr.model.graph import canonical_json

if TYPE_CHECKING:
    from dcnr.model.model import Model
    from dcnr.model.node_type import Key, NodeType

app = typer.Typer(
    help="Create, import, export and inspect models. A release is a named model with its weights.", no_args_is_help=True
)


@app.command("template")
def template(
    kind: Annotated[str, typer.Argument(help="gpt, llama or mlp.", autocompletion=lambda: ["gpt", "llama", "mlp"])],
    preset: Annotated[
        str | None, typer.Option(help="Predefined sizes: demo, published-small, published-large (gpt only).")
    ] = None,
    layers: Annotated[int | None, typer.Option(min=1, help="Number of blocks, or of hidden layers (mlp).")] = None,
    dim: Annotated[int | None, typer.Option(min=1, help="Hidden size.")] = None,
    heads: Annotated[int | None, typer.Option(min=1, help="Attention heads (gpt, llama).")] = None,
    kv_heads: Annotated[
        int | None, typer.Option(min=1, help="Key-value heads, for grouped-query attention (llama).")
    ] = None,
    vocab: Annotated[int | None, typer.Option(min=2, help="Size of the vocabulary (gpt, llama).")] = None,
    context: Annotated[int | None, typer.Option(min=1, help="Context length in tokens (gpt, llama).")] = None,
    inputs: Annotated[int, typer.Option(min=1, help="Width of the input (mlp).")] = 16,
    outputs: Annotated[
        int, typer.Option(min=1, help="Width of the output, or number of classes with ce_logits (mlp).")
    ] = 1,
    cost: Annotated[str, typer.Option(help="Loss function: mse or ce_logits (mlp).")] = "mse",
) -> None:
    """Print a model file for a GPT, Llama or MLP, to edit or train."""
    from dcnr.model import templates
    from dcnr.model.io.yaml_file import dump_definition

    if preset is not None and templates.PRESETS.get(preset, ("",))[0] != kind:
        known = ", ".join(name for name, (of, *_) in templates.PRESETS.items() if of == kind) or "none"
        raise UsageError(f"unknown preset {preset!r} of {kind!r}: expected {known}")
    given = {"layers": layers, "dim": dim, "heads": heads, "vocab": vocab, "context": context}
    if kind == "llama":
        given["kv_heads"] = kv_heads
    sizes: dict[str, Any] = {name: value for name, value in given.items() if value is not None}
    match kind:
        case "gpt":
            graph = templates.gpt(**sizes) if preset is None else templates.preset(preset, **sizes)
        case "llama":
            graph = templates.llama(**sizes)
        case "mlp":
            graph = templates.mlp(inputs, (dim or 64,) * (layers or 2), outputs, cost)
        case other:
            raise UsageError(f"unknown template {other!r}: gpt, llama or mlp")
    say(dump_definition(graph.definition()).rstrip("\n"))


@app.command("create")
def create(
    file: Annotated[Path, typer.Argument(help="A model file (YAML).")],
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Register a model and print its id."""
    definition = read_model_file(file).definition
    with open_client(network) as net:
        created = net.create_network(definition)
    print_result(json, {"network": created}, created)


@app.command("list")
def list_models(network: NetworkOption = None, json: JsonOption = False) -> None:
    """List the registered models, then the releases. --verbose adds columns."""
    with open_client(network) as net:
        infos, releases = net.networks(), net.releases()
    if json:
        keys = ("network", "name", "parameters", "vnodes")
        models = {info.network: {key: getattr(info, key) for key in keys} for info in infos}
        print_json(*models.values())
        for entry in releases:
            print_json({**models.get(entry.release.network, {}), **release.release_facts(entry)})
        return

    def name(network: str, generated: str) -> str:
        """Returns a model's display name. Several imports, such as a base model and its instruction-tuned version, can share a model."""
        imported = (entry.model_name for entry in releases if entry.release.network == network and entry.model_name)
        return ", ".join(dict.fromkeys(imported)) or generated

    print_table(
        ("model", "name", "parameters", "vnodes"),
        ((info.network[:12], name(info.network, info.name), f"{info.parameters:,}", info.vnodes) for info in infos),
    )
    if releases:
        say("")
        release.print_releases(releases)


@app.command("show")
def show(
    name: Annotated[str, typer.Argument(help="A name, an id, or the beginning of an id.")],
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Show a model's VNodes, or a release's license and provenance."""
    from dcnr.community.people.provenance import contributions
    from dcnr.model.analysis import analyse
    from dcnr.model.positions import positions

    with open_client(network) as net:
        try:
            model_id, definition = net.network(name)
        except UnknownName:
            release_info = net.release(name)
            analysed = analyse(net.network(release_info.release.network)[1])
            provenance = net.provenance(release_info.id)
            if json:
                print_json(
                    release.release_facts(release_info) | {"positions": positions(analysed), "provenance": provenance}
                )
            else:
                facts = {label.lower(): text for label, text in contributions(provenance).items()}
                release.print_release(
                    release_info, facts | {"parameters": analysed.shown_parameters()} | _lengths(analysed)
                )
            release.warn_of_old_import(net, release_info.release)
            return
    if json:
        say(canonical_json(definition).decode())
        return
    analysed = analyse(definition)
    parameters = sum(info.parameter_bytes for info in analysed.vnodes.values())
    print_fields(
        {
            "model": model_id,
            "name": definition.name,
            "vnodes": len(definition.nodes),
            "kernel groups": len(analysed.groups),
            "parameters": analysed.shown_parameters(),
            "parameter bytes": f"{parameters:,}" + (" if dequantized" if analysed.gguf else ""),
            **({"tensor types": ", ".join(analysed.tensor_types)} if analysed.gguf else {}),
            **_lengths(analysed),
        }
    )
    print_table(
        ("vnode", "type", "group", "outputs", "parameters"),
        (
            (
                node.id,
                node.type,
                analysed.vnodes[node.id].group,
                " ".join(str(list(spec.shape)) for spec in analysed.vnodes[node.id].outputs),
                " ".join(f"{p.name}{list(p.shape)}" for p in analysed.vnodes[node.id].parameters),
            )
            for node in definition.nodes
        ),
    )


def _lengths(model: Model) -> dict[str, str]:
    """The field of ``dcnr model show`` with a language model's positions and default row length; none for other models."""
    from dcnr.model.positions import declared_length, positions

    if not (count := positions(model)):
        return {}
    return {"positions": f"{count:,}; sessions train on {declared_length(model.definition):,} by default"}


@app.command("analyze")
@training_flags("batch_size", "microbatches")
def analyze(
    file: Annotated[Path, typer.Argument(help="A model file (YAML).")],
    window: Annotated[
        int, typer.Option(min=1, help="Microbatches in flight: 2 with one PNode, and 1 more for each further PNode.")
    ] = 2,
    optimizer: OptimizerOption = "adamw",
    momentum: MomentumOption = None,
    rewrites: Annotated[
        bool, typer.Option("--rewrites", help="Analyze the model as a session computes it, after rewrites.")
    ] = False,
    json: JsonOption = False,
    **options: Any,
) -> None:
    """Show the size and compute cost of a model file, offline.

    Prints shapes, parameters, FLOPs and memory of each VNode, and the bytes per edge.
    """
    from dcnr.model.rewrite import TRAINING, rewritten
    from dcnr.model.statistics import figures

    recipe = TrainOptions("", "", steps=1, optimizer=make_optimizer(optimizer, momentum=momentum), **options).recipe()
    model = read_model_file(file)
    if rewrites:
        model = rewritten(model, TRAINING)
    stats = figures(
        model, rows=recipe.rows, window=window, optimizer=recipe.optimizer.kind, momentum=recipe.optimizer.momentum
    )
    if json:
        print_json(as_json(model, stats, recipe, window))
    else:
        print_figures(model, stats, recipe, window)


@app.command("types")
def types(
    name: Annotated[
        str | None,
        typer.Argument(metavar="[TYPE]", help="A type or its alias, or `common` for the keys that every VNode has."),
    ] = None,
    markdown: Annotated[bool, typer.Option("--markdown", help="Print the reference of all types as Markdown.")] = False,
    json: JsonOption = False,
) -> None:
    """Show the node types that a model file can use. With TYPE: its keys, slots, parameters and an example."""
    from dcnr.model.reference import as_data, as_markdown, common_data
    from dcnr.model.types import CATALOGUE, COMMON_KEYS, find_type

    kinds = tuple(CATALOGUE.values())
    if markdown:
        if name is not None or json:
            raise UsageError("--markdown prints all types as Markdown and cannot be combined with TYPE or --json")
        say(as_markdown(kinds).rstrip("\n"))
    elif name is None and json:
        print_json({"common_keys": common_data()}, *map(as_data, kinds))
    elif name is None:
        print_table(
            ("type", "aliases", "input -> output", "purpose"),
            ((kind.name, " ".join(kind.aliases), kind.shapes, kind.purpose) for kind in kinds),
        )
        say(
            "\nFor the keys, parameters and an example of a type: dcnr model types TYPE. For the keys of every VNode: TYPE = common."
        )
    elif name == "common":
        if json:
            print_json({"common_keys": common_data()})
        else:
            _print_keys(COMMON_KEYS)
    else:
        node_type = find_type(name)
        if isinstance(node_type, str):
            raise UsageError(node_type)
        if json:
            print_json(as_data(node_type))
        else:
            _print_type(node_type)


def _print_type(kind: NodeType) -> None:
    from dcnr.model import reference

    own, more = reference.parameters(kind)
    facts = {
        "type": kind.name,
        "aliases": ", ".join(kind.aliases),
        "package": kind.package,
        "purpose": kind.purpose,
        "input -> output": kind.shapes,
        "input slots": reference.inputs(kind),
        "parameters": f"{own} (of the example below)" if own else "",
        "further, by config": more,
        "inferred in Python": ", ".join(reference.inferred(kind)),
    }
    print_fields({label: text for label, text in facts.items() if text})
    say("")
    if kind.keys:
        _print_keys(kind.keys)
        say("")
    say(reference.yaml_example(kind))


def _print_keys(keys: Iterable[Key]) -> None:
    from dcnr.model import reference

    print_table(
        ("key", "value", "default", "about"),
        ((key.name, reference.values(key), reference.default(key), key.about) for key in keys),
    )


app.command("suggest")(suggest.suggest)
app.command("import-hf")(hub.import_hf)
app.command("import-gguf")(hub.import_gguf)
app.command("check")(model_check.check)
app.command("export-hf")(export.export_hf)
app.command("export-gguf")(export.export_gguf)
app.command("export")(export.export)
app.command("promote")(release.promote)
app.command("rollback")(release.rollback)
app.command("delete")(release.delete)
