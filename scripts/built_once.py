"""Fails if a build compiles a library twice. Reads the output of `cargo build --message-format json`."""

import json
import sys
from collections import defaultdict
from collections.abc import Iterable


def library_builds(messages: Iterable[str]) -> dict[str, list[set[str]]]:
    """Returns the features of each build of a library, by package."""
    builds: dict[str, list[set[str]]] = defaultdict(list)
    for message in map(json.loads, messages):
        if message["reason"] != "compiler-artifact" or message["profile"]["test"]:
            continue
        if {"lib", "rlib", "proc-macro"} & set(message["target"]["kind"]):
            builds[message["package_id"]].append(set(message["features"]))
    return builds


def main() -> None:
    builds = library_builds(sys.stdin)
    if not builds:
        sys.exit("the input names no library")
    repeated = {package: features for package, features in builds.items() if len(features) > 1}
    for package, features in sorted(repeated.items()):
        differing = sorted(features[0] ^ features[1])
        cause = f"the features {json.dumps(differing)}" if differing else "a dependency or the profile"
        print(f"{package.rpartition('#')[2]} is built twice, because of {cause}")
    if repeated:
        sys.exit("add these features to both tables of xtask/workspace-hack/Cargo.toml")


if __name__ == "__main__":
    main()
