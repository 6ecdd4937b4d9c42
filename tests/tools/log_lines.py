"""Extracts warning and error messages from the C sources: log warnings, messages to standard error, and strings marked
with KW_WARNING_TEXT. Run `python3 tests/tools/log_lines.py` to print them.
"""

import os
import re

REPO = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
DIRECTORIES = ("base", "cluster", "lua", "raft", "meta", "proxy")
_LITERAL = r'"(?:[^"\\]|\\.)*"'
_TEXT = r"(?P<text>(?:%s\s*|PRI\w+\s*)+)" % _LITERAL
_CALLS = (
    re.compile(r"kw_log\(\s*KW_LOG_WARNING,\s*" + _TEXT),
    re.compile(r"kw_log\(\s*\w[^;\"]*\?[^;\"]*KW_LOG_WARNING[^;\"]*,\s*" + _TEXT),
    re.compile(r"kw_log_limited\(\s*[^,;]+,\s*KW_LOG_WARNING,\s*" + _TEXT),
    re.compile(r"fprintf\(\s*stderr,\s*" + _TEXT),
    re.compile(r"kw_warning(?:_ongoing)?\(\s*[^;\"]*?(?:" + _LITERAL + r")?[^;\"]*?,\s*[\w.]+,\s*" + _TEXT),
    re.compile(r"KW_WARNING_TEXT\(\s*" + _TEXT),
)
_CONVERSION = re.compile(r"%[-+ #0]*(?:\*|\d+)?(?:\.(?:\*|\d+))?(?:hh|h|ll|l|z|j|t)?[a-zA-Z]")


def _join(text):
    """Concatenates adjacent string literals and replaces each printf conversion with an ellipsis."""
    parts = re.findall(_LITERAL + r"|PRI\w+", text)
    joined = "".join("u" if p.startswith("PRI") else p[1:-1] for p in parts)
    joined = joined.replace("\\n", "").replace('\\"', '"').replace("%%", "\0")
    joined = re.sub(r"%(?:ll|l|z)?u", "...", _CONVERSION.sub("...", joined)).replace("\0", "%")
    return re.sub(r"(?:\.\.\.)+", "...", joined).strip()


def _sources():
    for directory in DIRECTORIES:
        for where, _, names in sorted(os.walk(os.path.join(REPO, directory))):
            for name in sorted(names):
                if not name.endswith((".c", ".h", ".inc")):
                    continue
                path = os.path.join(where, name)
                with open(path, encoding="utf-8") as f:
                    yield os.path.relpath(path, REPO), f.read()


def warning_lines():
    """Returns (file, message) for each warning and error message."""
    found = []
    for path, source in _sources():
        for call in _CALLS:
            for match in call.finditer(source):
                text = _join(match.group("text"))
                if len(re.sub(r"^keyway-\w+:|\W", "", text)) > 3:  # skip formats that have no text of their own
                    found.append((path, text))
    return found


def all_strings():
    """Returns every string literal in the sources."""
    return [_join(m.group("text")) for _, source in _sources() for m in re.finditer(_TEXT, source)]


if __name__ == "__main__":
    for path, text in warning_lines():
        print("%-36s %s" % (path, text))
