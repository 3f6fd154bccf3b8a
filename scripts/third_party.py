#!/usr/bin/env python3
"""Writes the SBOM (CycloneDX) and the licence notices of the crates that are linked into the binary.

The versions and checksums are those of Cargo.lock. Build scripts' dependencies and procedural macros are left out,
because they are not linked. `cargo xtask dist` puts both files into the packages.
"""

import argparse
import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any
from urllib.parse import quote

# A name and a version.
Crate = tuple[str, str]
Graph = dict[Crate, set[Crate]]
# An entry of `packages` in the output of `cargo metadata`.
Package = dict[str, Any]

ROOT = Path(__file__).resolve().parent.parent
PRODUCT = "engenho"
STANDARD_TEXTS = ROOT / "packaging/licenses"
LICENCE_NAME = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
SOURCE_SUFFIXES = {".rs", ".c", ".h", ".py", ".sh", ".toml", ".yml"}
UNLINKED_FOLDERS = {".github", "benches", "contrib", "examples", "tests"}
RULE = "=" * 79

INTRODUCTION = """\
Third-party software in engenho {version} for {target}

engenho is under the MIT licence. It contains the software that is listed here.
Where a crate offers a choice of licences, none of the GPL family is chosen.

The source of every crate is at https://crates.io/crates/NAME/VERSION.

These crates are under the Mozilla Public License 2.0. They are unchanged, and
you can get their source, under that licence, at:

{mpl}

engenho also contains the Rust standard library (The Rust Project Developers,
MIT OR Apache-2.0), and API definitions of Kubernetes, etcd and the Container
Storage Interface (their authors, Apache-2.0).
"""


def cargo(*arguments: str) -> str:
    command = [os.environ.get("CARGO", "cargo"), *arguments, "--locked"]
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout


def host_target() -> str:
    host = re.search(r"^host: (.+)$", cargo("-vV"), re.MULTILINE)
    if not host:
        sys.exit("`cargo -vV` names no host")
    return host[1]


def linked_crates(target: str, features: str) -> Graph:
    """Returns the direct dependencies of each linked crate.

    `cargo metadata` cannot tell this, because it merges the features of the whole workspace and its tests.
    """
    selection = ["--package", PRODUCT, "--features", features, "--target", target]
    tree = cargo("tree", *selection, "--edges", "normal,no-proc-macro", "--prefix", "depth", "--format", " {p}")
    graph: Graph = {}
    path: list[Crate] = []
    for line in tree.splitlines():
        depth, name, version = line.split()[:3]
        crate = (name, version[1:])
        path[int(depth) :] = [crate]
        graph.setdefault(crate, set())
        if len(path) > 1:
            graph[path[-2]].add(crate)
    return graph


def checksums() -> dict[Crate, str]:
    entry = r'name = "(.+)"\nversion = "(.+)"\nsource = ".+"\nchecksum = "(.+)"'
    return {(name, version): digest for name, version, digest in re.findall(entry, read(ROOT / "Cargo.lock"))}


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace").strip("\n")


def expression(package: Package) -> str | None:
    """Returns the SPDX expression of a package, or None if it only names a file. Old manifests write OR as a slash."""
    return re.sub(r"\s*/\s*", " OR ", package["license"]) if package["license"] else None


def is_mpl(licence: str) -> bool:
    """Returns whether the MPL may apply. It does not if the expression is a plain choice that includes MIT."""
    return "MPL-" in licence and (" AND " in licence or "MIT" not in licence.split(" OR "))


def licence_files(folder: Path) -> list[Path]:
    """Returns the licence files of a crate, including those of the code that it bundles."""
    found = []
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if name not in UNLINKED_FOLDERS]
        is_licence_folder = LICENCE_NAME.match(Path(parent).name.lstrip("."))
        found += [Path(parent, name) for name in names if is_licence_folder or LICENCE_NAME.match(name)]
    return sorted(path for path in found if path.suffix not in SOURCE_SUFFIXES)


def standard_text(package: Package) -> str:
    """Returns the text of the first licence on offer that packaging/licenses has."""
    for choice in (expression(package) or "").split(" OR "):
        paths = [STANDARD_TEXTS / f"{name}.txt" for name in choice.split(" WITH ")]
        if all(path.is_file() for path in paths):
            return "\n\n".join(map(read, paths))
    sys.exit(f"{package['name']} has no licence file: add the text of {package['license']} to packaging/licenses")


def licence_texts(package: Package) -> list[str]:
    folder = Path(package["manifest_path"]).parent
    files = licence_files(folder)
    if package["license_file"]:
        files.append(folder / package["license_file"])
    texts = [read(path) for path in files]
    # Many crates leave the licence at the root of their repository, outside the package.
    if not any(path.parent == folder for path in files):
        texts.append(standard_text(package))
    return texts


def notices(packages: list[Package], version: str, target: str) -> str:
    """Returns the list of crates, then each distinct licence text with the crates that it belongs to."""
    mpl, index = [], []
    users: dict[str, dict[str, None]] = defaultdict(dict)
    for package in packages:
        title = f"{package['name']} {package['version']}"
        licence = expression(package) or "see its licence text"
        if is_mpl(licence):
            mpl.append(f"  https://crates.io/crates/{package['name']}/{package['version']}")
        authors = ", ".join(package["authors"]) or f"the authors of {package['name']}"
        index.append(f"{title} ({licence})\n  By {authors}")
        for text in licence_texts(package):
            users[text][title] = None
    sections = [INTRODUCTION.format(version=version, target=target, mpl="\n".join(mpl)), "\n".join(index)]
    sections += ["\n".join(titles) + f"\n{'-' * len(RULE)}\n{text}" for text, titles in users.items()]
    return f"\n\n{RULE}\n".join(sections) + "\n"


def purl(crate: Crate) -> str:
    return f"pkg:cargo/{crate[0]}@{quote(crate[1])}"


def component(package: Package, checksum: dict[Crate, str]) -> dict[str, Any]:
    """Returns a CycloneDX component. Our own crates are in no registry, so they have no purl and no checksum."""
    crate = (package["name"], package["version"])
    licence = expression(package)
    result = {
        "type": "application" if package["name"] == PRODUCT else "library",
        "bom-ref": purl(crate),
        "name": package["name"],
        "version": package["version"],
        "licenses": [{"expression": licence} if licence else {"license": {"name": f"See {package['license_file']}"}}],
    }
    if package["source"]:
        result.update(purl=purl(crate), hashes=[{"alg": "SHA-256", "content": checksum[crate]}])
    if package["repository"]:
        result["externalReferences"] = [{"type": "vcs", "url": package["repository"]}]
    return result


def sbom(graph: Graph, packages: dict[Crate, Package], product: Crate, target: str) -> dict[str, Any]:
    """Returns the SBOM. It has no timestamp or serial number, so that a commit always gives the same file."""
    checksum = checksums()
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "component": component(packages[product], checksum),
            "properties": [{"name": "cdx:rustc:sbom:target:triple", "value": target}],
        },
        "components": [component(packages[crate], checksum) for crate in sorted(graph) if crate != product],
        "dependencies": [{"ref": purl(crate), "dependsOn": sorted(map(purl, graph[crate]))} for crate in sorted(graph)],
    }


def generate(out: Path, features: str, target: str | None = None) -> None:
    target = target or host_target()
    graph = linked_crates(target, features)
    metadata = json.loads(cargo("metadata", "--format-version", "1", "--all-features", "--filter-platform", target))
    packages = {(package["name"], package["version"]): package for package in metadata["packages"]}
    product = next(crate for crate in graph if crate[0] == PRODUCT)
    third_party = [packages[crate] for crate in sorted(graph) if packages[crate]["source"]]
    out.mkdir(parents=True, exist_ok=True)
    (out / "THIRD-PARTY-NOTICES.txt").write_text(notices(third_party, product[1], target), encoding="utf-8")
    (out / "sbom.cdx.json").write_text(json.dumps(sbom(graph, packages, product, target), indent=1) + "\n")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--features", default="", help="features of the binary, separated by commas")
    parser.add_argument("--target", help="target triple of the binary (default: the host's)")
    parser.add_argument("out", type=Path, help="output directory")
    generate(**vars(parser.parse_args()))
