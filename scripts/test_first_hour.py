"""Tests the parts of first_hour.py that need no cluster: reading a page, and comparing output."""

import contextlib
import io
import random
import unittest
from unittest import mock

import first_hour
from expected_output import WILDCARD, mismatch
from first_hour import Block

PAGE = """
## Steps

1. Run this:

   ```sh
   # not a heading
   one \\
   two
   ```

   <!-- varies: n[1-3] -->
   ```text
   n1 leads
   ```

```sh
three
```

A sentence with `kubectl get pods`.

```text
unchecked
```
"""


class Comparison(unittest.TestCase):
    def test_value_matches_only_another_of_its_kind(self) -> None:
        pairs = [
            ("2027-01-04T22:49:33Z", "2031-11-30T01:02:03.45Z"),
            ("192.0.2.1:6443", "10.0.0.20"),
            ("0.3.0", "v1.36.3+engenho0.4.0"),
            ("64cf799876-qlm5l", "5d9c7b8f6-x2x7k"),
            ("bebe8cc24e", "0123456789"),
            ("<1 ms", "2m3.5s"),
        ]
        for shown, own in pairs:
            for _, printed in pairs:
                self.assertEqual(mismatch(f"web-{shown} up", f"web-{printed} up") is None, printed == own, printed)

    def test_other_differences_are_named(self) -> None:
        for expected, printed, difference in [
            ("web 2/2", "web 0/2", "missing line: web 2/2"),
            ("200 OK", "404 OK", "missing line: 200 OK"),
            ("ready", "not ready", "missing line: ready"),
            ("a.c", "abc", "missing line: a.c"),
            ("a ... c", "a\nb\nc", "missing line: a ... c"),
            ("...\nb\n...\na", "a\nb", "missing line: a"),
            ("a\nc", "a\nb\nc", "missing line: c"),
            ("a", "a\nerror", "unexpected line: error"),
            ("...\na\n...", "", "missing line: a"),
            ("...", "anything", "the expected output has no text"),
        ]:
            self.assertEqual(mismatch(expected, printed), difference)

    def test_page_can_add_a_kind(self) -> None:
        self.assertIsNone(mismatch("n1 leads", "n3 leads", r"n[1-3]"))
        self.assertIsNotNone(mismatch("n1 leads", "n4 leads", r"n[1-3]"))
        self.assertIsNotNone(mismatch("n1 leads", "n3 leads"))

    def test_shortened_output_matches_until_a_kept_line_is_lost(self) -> None:
        draw = random.Random(1)
        words = ["ok", "1/3", "(a|b)*", "[", "\\", "5s", "192.0.2.1", "0.3.0", "é"]
        for _ in range(200):
            rows = [[f"row{n}", *draw.choices(words, k=draw.randrange(5))] for n in range(draw.randrange(1, 9))]
            printed = [(" " * draw.randrange(1, 4)).join(row) for row in rows]
            expected = [draw.choice([WILDCARD, " ".join(row), f"{row[0]} {WILDCARD}"]) for row in rows]
            kept = draw.randrange(len(rows))
            expected[kept] = " ".join(rows[kept])
            self.assertIsNone(mismatch("\n".join(expected), "\n\n".join(printed)))
            del printed[kept]
            self.assertIsNotNone(mismatch("\n".join(expected), "\n".join(printed)))


class Pages(unittest.TestCase):
    def test_output_belongs_to_the_block_right_before_it(self) -> None:
        expected = [
            Block("Steps", ["# not a heading", "one two"], "   n1 leads\n", "n[1-3]"),
            Block("Steps", ["three"]),
            Block("Steps", ["kubectl get pods"]),
        ]
        self.assertEqual(list(first_hour.blocks(PAGE, with_inline=True)), expected)

    def test_each_page_shows_output(self) -> None:
        for page in first_hour.PAGES:
            self.assertTrue(any(block.output for block in first_hour.page_blocks(page)), page)

    def test_wrong_output_fails_the_run(self) -> None:
        errors = io.StringIO()
        with (
            mock.patch.object(first_hour, "page_blocks", return_value=[Block("", ["greet"], "hello")]),
            mock.patch.object(first_hour.Reader, "until"),
            mock.patch.object(first_hour.Reader, "follow_backups"),
            mock.patch.object(first_hour.Reader, "run", return_value="hello") as run,
            contextlib.redirect_stdout(io.StringIO()),
            contextlib.redirect_stderr(errors),
        ):
            first_hour.main(["machine"])
            run.return_value = "goodbye"
            self.assertRaises(SystemExit, first_hour.main, ["machine"])
        self.assertIn("failed: README.md: greet: missing line: hello", errors.getvalue())


if __name__ == "__main__":
    unittest.main()
