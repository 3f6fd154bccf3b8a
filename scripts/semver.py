"""Fails if a public Rust item of a released commit is gone or has changed incompatibly, as cargo-semver-checks judges it.

Alone, that tool compiles the dependencies again for each crate. This script documents each tree once, and hands it the JSON.
"""

import argparse
import json
import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
ACCEPTED = ROOT / ".ci/semver-accepted"
RUSTDOC_FLAGS = "-Z unstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow"


def document(source: Path, target: Path, builds: Path) -> dict[str, Path]:
    """Returns the rustdoc JSON of each library under `crates/`, by package. Both trees keep their dependencies in `builds`."""
    listed = subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=source)
    libraries = {
        package["name"]: target / "doc" / f"{library['name']}.json"
        for package in json.loads(listed)["packages"]
        for library in package["targets"]
        if "lib" in library["kind"] and Path(package["manifest_path"]).is_relative_to(source / "crates")
    }
    # JSON output is unstable, so a stable toolchain needs RUSTC_BOOTSTRAP.
    settings = {"RUSTC_BOOTSTRAP": "1", "RUSTDOCFLAGS": RUSTDOC_FLAGS, "CARGO_TARGET_DIR": str(target)}
    settings["CARGO_BUILD_BUILD_DIR"] = str(builds)
    # Cargo would take one tree's crates for the other's. A wrapper that does nothing gives them other hashes.
    settings["RUSTC_WORKSPACE_WRAPPER"] = "" if source == ROOT else "env"
    command = ["cargo", "doc", "--quiet", "--locked", "--workspace", "--lib", "--no-deps"]
    subprocess.run(command, cwd=source, env=os.environ | settings, check=True)
    return libraries


def extract(commit: str, folder: Path) -> None:
    """Writes a commit's files into `folder`, with the commit's time, so that Cargo reuses an earlier build."""
    folder.mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", str(folder)], input=archive, check=True)


def findings(report: str) -> list[str]:
    """Returns `LINT: ITEM` for each failure in the tool's report, without the item's file and line."""
    found = []
    for lint, items in re.findall(r"^--- failure (\w+):.*?^Failed in:\n((?:  [^\n]*\n)+)", report, re.MULTILINE | re.DOTALL):
        for item in items.splitlines():
            found.append(f"{lint}: {re.sub(r',? (previously )?(in|at) (file )?[^ ]+[.]rs:[0-9]+', '', item.strip())}")
    return found


def compare(package: str, released: Path, current: Path | None) -> list[str]:
    """Returns the incompatible changes of one package."""
    if current is None:
        return [f"{package} crate_missing"]
    command = ["cargo-semver-checks", "semver-checks", "--color=never", "--release-type=minor"]
    command += ["--baseline-rustdoc", str(released), "--current-rustdoc", str(current)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    found = findings(result.stdout)
    if result.returncode != 0 and not found:
        sys.exit(f"failed to check {package}:\n{result.stdout}{result.stderr}")
    return [f"{package} {finding}" for finding in found]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", help="the released commit")
    parser.add_argument("folder", type=Path, help="where to keep the builds")
    arguments = parser.parse_args()
    folder = arguments.folder.resolve()
    source = folder / arguments.commit / "source"
    extract(arguments.commit, source)
    released = document(source, source.with_name("target"), folder / "builds")
    current = document(ROOT, folder / "current", folder / "builds")
    if not released:
        sys.exit(f"{arguments.commit} has no library under crates/")
    found = {line for package, path in released.items() for line in compare(package, path, current.get(package))}
    accepted = {line for line in ACCEPTED.read_text().splitlines() if line and not line.startswith("#")}
    for line in sorted(found - accepted):
        print(line)
    for line in sorted(accepted - found):
        print(f"no longer reported, so remove it from {ACCEPTED.name}: {line}")
    if found != accepted:
        sys.exit("keep the released items working; see docs/RUST-API.md")
    print(f"{len(released)} crates are compatible with {arguments.commit}, with {len(accepted)} accepted reports")


if __name__ == "__main__":
    try:
        main()
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(str(error))
