"""An MkDocs hook that completes the pages whose facts are elsewhere: in `heddle --help` and in the benchmark's results."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from typing import Any

from mkdocs.structure.pages import Page

RESULTS = Path(__file__).resolve().parents[2] / "docs/develop/benchmarks"
GLOBAL_OPTIONS = "Configuration options:"
SUBCOMMAND = re.compile(r"^  ([a-z][a-z-]*) ", re.MULTILINE)
# `heddle --help` omits the commands that only systemd, Kubernetes or packagers run.
UNLISTED = ["daemon", "docker", "controller", "block-unencrypted", "man"]
COLUMNS = {
    "what": "figure",
    "unit": "unit",
    "ours": "Heddle",
    "peer": "peer",
    "peer_name": "which peer",
    "ratio_peer": "× better",
    "floor": "floor",
    "runs": "runs",
}


def on_page_markdown(markdown: str, page: Page, **_: Any) -> str:
    if page.file.src_uri == "reference/commands.md":
        return "\n\n".join([markdown, *command_sections([])])
    if page.file.src_uri == "develop/benchmarks/details.md":
        return "\n\n".join([markdown, *benchmark_sections()])
    return markdown


def command_sections(command: list[str]) -> Iterator[str]:
    """The help of a command, and of each command below it."""
    output = subprocess.check_output([os.environ["HEDDLE"], *command, "--help"], env={}, encoding="utf-8")
    paragraphs = output.rstrip().split("\n\n")
    if command:
        paragraphs = [paragraph for paragraph in paragraphs if not paragraph.startswith(GLOBAL_OPTIONS)]
    yield " ".join(["## heddle", *command])
    yield "```text\n" + "\n\n".join(paragraphs) + "\n```"
    listing = next((paragraph for paragraph in paragraphs if paragraph.startswith("Commands:")), "")
    for name in SUBCOMMAND.findall(listing) + ([] if command else UNLISTED):
        if name != "help":
            yield from command_sections([*command, name])


def benchmark_sections() -> Iterator[str]:
    results = json.loads((RESULTS / "latest.json").read_bytes())
    all_notes = json.loads((RESULTS / "notes.json").read_bytes())
    measured = {section: list(rows) for section, rows in groupby(results, key=lambda row: row["section"])}
    for section in measured | all_notes:
        yield f"## {section}"
        if rows := measured.get(section):
            yield "Commit {commit}, {date}, on {machine}.".format(**rows[0]["origin"])
            yield table(rows)
        notes = all_notes.get(section, {})
        for reason in notes.get("skipped", []):
            yield f"Not measured: {reason}."
        for plot in notes.get("plots", []):
            yield "![{title}]({file}.svg)".format(**plot)


def table(rows: list[dict[str, Any]]) -> str:
    lines = [list(COLUMNS.values()), ["---"] * len(COLUMNS)]
    lines += [[cell(row[key]) for key in COLUMNS] for row in rows]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def cell(value: str | float | None) -> str:
    if value is None:
        return ""
    if isinstance(value, str):
        return value
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
