"""Print the import paths that the README, the manual and the examples of a commit show.

python -m tests.released.paths COMMIT > tests/released/COMMIT/paths.txt
"""

import re
import subprocess
import sys

DOTTED = re.compile(r"(?<![\w/.-])totora(?:\.\w+)+")
FROM_IMPORT = re.compile(r"\bfrom (totora[\w.]*) import (\([^)]*\)|[\w, ]+)")
FILE_NAMES = {"totora.service"}
"""These look like import paths."""


def shown_in(text):
    """Return the dotted names in this text, and `module:name` for each name that it imports from a module."""
    text = re.sub(r'<span id="[^"]*">', "", text)  # An anchor only keeps old links working.
    paths = set(DOTTED.findall(text)) - FILE_NAMES
    for module, listed in FROM_IMPORT.findall(text):
        names = re.sub(r"#.*|\bas \w+", "", listed)
        paths |= {f"{module}:{name}" for name in re.findall(r"\w+", names)}
    return paths


if __name__ == "__main__":
    words = ["git", "grep", "-h", "", sys.argv[1], "--", "README.md", "docs/*.md", "examples"]
    text = subprocess.check_output(words, encoding="utf-8")
    sys.stdout.writelines(f"{path}\n" for path in sorted(shown_in(text)))
