"""Generates the SBOM and the licence notices of the packages, and checks them."""

import json
import tempfile
import unittest
from pathlib import Path

import third_party


class PackageFiles(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        with tempfile.TemporaryDirectory() as out:
            third_party.generate(Path(out), "wasi,tlisp")
            cls.sbom = json.loads(Path(out, "sbom.cdx.json").read_text())
            cls.notices = Path(out, "THIRD-PARTY-NOTICES.txt").read_text(encoding="utf-8")
        cls.crates = [component for component in cls.sbom["components"] if "purl" in component]

    def texts(self, crate):
        sections = (section.partition("\n---") for section in self.notices.split(f"\n\n{third_party.RULE}\n")[2:])
        return [text for titles, _, text in sections if f"{crate['name']} {crate['version']}" in titles.splitlines()]

    def test_only_linked_crates_are_listed(self):
        names = {crate["name"] for crate in self.crates}
        self.assertLessEqual({"tokio", "openraft", "wasmtime", "tatara-lisp"}, names)
        self.assertFalse({"proptest", "turmoil", "protox", "serde_derive", "windows-sys"} & names)

    def test_dependency_graph_covers_exactly_the_components(self):
        components = {component["bom-ref"] for component in self.sbom["components"]}
        self.assertEqual({ref for entry in self.sbom["dependencies"] for ref in entry["dependsOn"]}, components)

    def test_every_crate_has_a_checksum_and_a_licence_text(self):
        for crate in self.crates:
            self.assertRegex(crate["hashes"][0]["content"], "^[0-9a-f]{64}$")
            self.assertTrue(any(len(text) > 500 for text in self.texts(crate)), f"{crate['name']} has no licence text")

    def test_mpl_crates_have_the_licence_and_a_link_to_their_source(self):
        crates = [crate for crate in self.crates if third_party.is_mpl(crate["licenses"][0].get("expression", ""))]
        self.assertIn("pathrs", [crate["name"] for crate in crates])
        for crate in crates:
            self.assertIn(f"https://crates.io/crates/{crate['name']}/{crate['version']}\n", self.notices)
            self.assertTrue(any("Mozilla Public License" in text for text in self.texts(crate)), crate["name"])

    def test_mpl_applies_unless_mit_replaces_it(self):
        self.assertFalse(third_party.is_mpl("MPL-2.0 OR MIT OR Apache-2.0"))
        for licence in ["MPL-2.0", "MPL-2.0 OR LGPL-3.0-or-later", "MPL-2.0 AND (Zlib OR MIT OR Apache-2.0)"]:
            self.assertTrue(third_party.is_mpl(licence), licence)

    def test_crate_without_any_licence_text_is_an_error(self):
        for licence in ["Zlib", "MIT AND Zlib", None]:
            with self.assertRaisesRegex(SystemExit, "some-crate has no licence file"):
                third_party.standard_text({"name": "some-crate", "license": licence})


if __name__ == "__main__":
    unittest.main()
