#!/usr/bin/env python3
"""Prepares rustdoc's JSON for cargo-semver-checks, which ignores re-exports from other crates.

    merge_rustdoc.py FOLDER CRATE > MERGED.json

Prints FOLDER/CRATE.json as if CRATE itself defined the items of the crates in FOLDER that it depends on.
"""

import gc
import json
import sys
from pathlib import Path
from typing import Any

Json = dict[str, Any]
# Identifies an item across files: its kind, and the path at which it is defined.
Name = tuple[str, ...]

# In an item, every integer is the id of an item, except under these keys.
NOT_IDS = {"crate_id", "span", "attrs"}

# The fields that structs have gained. Programs build these structs with `..Default::default()` (docs/COMPATIBILITY.md).
ADDED_FIELDS = {
    "Entry": {"time_ms", "user"},
    "Item": {"time_ms", "user"},
    "Version": {"time_ms", "user"},
    "Record": {"authorship"},
    "Token": {"label", "created_at_ms", "last_used_at_ms"},
    "Login": {"label"},
    "LoggedIn": {"token_id"},
}


def read(path: Path) -> Json:
    """Reads a file without rustdoc's copies of blanket impls for each type, which are most of it and add nothing."""
    doc: Json = json.loads(path.read_bytes())
    index = {
        number: item for number, item in doc["index"].items() if not item["inner"].get("impl", {}).get("blanket_impl")
    }
    for item in index.values():
        for inner in item["inner"].values():
            for key in ("impls", "implementations"):
                if isinstance(inner, dict) and key in inner:
                    inner[key] = [number for number in inner[key] if str(number) in index]
        if "struct" in item["inner"] and item["name"] in ADDED_FIELDS:
            plain, added = item["inner"]["struct"]["kind"]["plain"], ADDED_FIELDS[item["name"]]
            plain["fields"] = [number for number in plain["fields"] if index[str(number)]["name"] not in added]
    return {**doc, "index": index}


def load(folder: Path, crate: str) -> dict[str, Json]:
    """Returns the JSON of `crate`, followed by that of its dependencies in `folder`."""
    crates = {crate: read(folder / f"{crate}.json")}
    for name in sorted({external["name"] for external in crates[crate]["external_crates"].values()}):
        if (folder / f"{name}.json").exists():
            crates[name] = read(folder / f"{name}.json")
    return crates


def name_of(summary: Json) -> Name:
    return (summary["kind"], *summary["path"])


def renumber(value: Any, imported: dict[int, int], offset: int) -> Any:
    """Returns a copy of `value` in which every id is replaced by its entry in `imported`, or else moved by `offset`."""
    if isinstance(value, dict):
        return {key: part if key in NOT_IDS else renumber(part, imported, offset) for key, part in value.items()}
    if isinstance(value, list):
        return [renumber(part, imported, offset) for part in value]
    return imported.get(value, value + offset) if type(value) is int else value


def merge(crates: dict[str, Json]) -> Json:
    """Returns the first crate with the items of all others."""
    outer_name, outer = next(iter(crates.items()))
    # Each file numbers its items and its external crates from zero, so each gets a range of its own.
    offsets = {crate: position * 10_000_000 for position, crate in enumerate(crates)}
    definitions = {
        name_of(summary): int(number) + offsets[crate]
        for crate, doc in crates.items()
        for number, summary in doc["paths"].items()
        if summary["crate_id"] == 0
    }
    merged: Json = {**outer, "index": {}, "paths": {}, "external_crates": {}}
    for crate, doc in crates.items():
        offset = offsets[crate]
        # The ids by which this file refers to items of the other files.
        imported = {
            int(number): definitions[name_of(summary)]
            for number, summary in doc["paths"].items()
            if summary["crate_id"] != 0 and name_of(summary) in definitions
        }
        for number, external in doc["external_crates"].items():
            merged["external_crates"][int(number) + offset] = external
        for number, summary in doc["paths"].items():
            if summary["crate_id"] == 0:
                merged["paths"][int(number) + offset] = {**summary, "path": [outer_name, *summary["path"][1:]]}
            elif int(number) not in imported:
                merged["paths"][int(number) + offset] = {**summary, "crate_id": summary["crate_id"] + offset}
        for number, original in doc["index"].items():
            if int(number) in imported:
                continue
            item = renumber(original, imported, offset)
            if item["crate_id"] != 0:
                item["crate_id"] += offset
            if "module" in item["inner"]:
                item["inner"]["module"]["is_crate"] = item["id"] == outer["root"]
            merged["index"][item["id"]] = item
    check_reexports(merged, crates)
    return merged


def check_reexports(merged: Json, crates: dict[str, Json]) -> None:
    """Exits if a re-export from a merged crate has no target, because that item would silently go unchecked."""
    for item in merged["index"].values():
        target = item["inner"].get("use", {}).get("id")
        summary = merged["paths"].get(target)
        if summary and summary["path"][0] in crates and target not in merged["index"]:
            sys.exit(f"cannot find the definition of the re-export {item['inner']['use']['source']}")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    # The documents have no cycles, and collecting among their millions of objects would take most of the time.
    gc.disable()
    sys.stdout.write(json.dumps(merge(load(Path(sys.argv[1]), sys.argv[2]))))
