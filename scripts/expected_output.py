"""Compares the output of commands with the output that a page of the manual shows.

Each expected line must match a whole line of the output, in order, and no line may be left over.

- Blank lines and the width of padding are ignored.
- `...` in a line stands for any text in that line. A line of only `...` stands for any number of lines.
- A value of a kind in VARYING matches any other value of that kind. All other text and numbers must be equal.
- A page adds a kind for one block with a comment on the line before it: `<!-- varies: REGEX -->`.
"""

import re

WILDCARD = "..."
VARYING = {
    "timestamp": r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z",
    "address": r"\d+\.\d+\.\d+\.\d+(?::\d+)?",
    "version": r"v?\d+\.\d+\.\d+(?:\+[\w.]+)?",
    "pod suffix": r"[b-df-hj-np-tv-z2-9]{6,10}-[b-df-hj-np-tv-z2-9]{5}",
    "ID": r"[0-9a-f]{10,}",
    "duration": r"<?(?:\d+(?:\.\d+)? ?(?:ms|[smhd]))+",
}


def lines(text: str) -> list[str]:
    """Returns the lines that are not blank, without padding."""
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]


def line_pattern(line: str, kinds: list[str]) -> str:
    """Returns the regular expression for an expected line. The first kind that fits a value is used."""
    tokens = [(re.compile(r" ?\.\.\. ?"), ".*")]
    tokens += [(re.compile(rf"(?<!\w)(?:{kind})(?!\w)"), f"(?:{kind})") for kind in kinds]
    pattern, position = "", 0
    while position < len(line):
        for token, replacement in tokens:
            if (found := token.match(line, position)) and found[0]:
                pattern, position = pattern + replacement, found.end()
                break
        else:
            pattern, position = pattern + re.escape(line[position]), position + 1
    return pattern


def mismatch(expected: str, output: str, varies: str | None = None) -> str | None:
    """Returns the first difference, or None if the output is as expected."""
    wanted, printed = lines(expected), lines(output)
    if not re.search(r"\w", expected):
        return "the expected output has no text"
    kinds = [*filter(None, [varies]), *VARYING.values()]
    # The numbers of printed lines that the expected lines so far can account for.
    ends = [0]
    for line in wanted:
        if line == WILDCARD:
            ends = list(range(ends[0], len(printed) + 1))
            continue
        pattern = re.compile(line_pattern(line, kinds))
        ends = [end + 1 for end in ends if end < len(printed) and pattern.fullmatch(printed[end])]
        if not ends:
            return f"missing line: {line}"
    return None if ends[-1] == len(printed) else f"unexpected line: {printed[ends[-1]]}"
