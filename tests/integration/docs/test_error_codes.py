"""docs/reference/errors.md lists exactly the error codes that the proxy and the metadata service can return."""

import re

import docs

SOURCES = [
    path
    for directory in ("base", "cluster", "lua", "proxy", "raft", "meta")
    for path in sorted((docs.REPO / directory).rglob("*"))
    if path.suffix in (".c", ".h", ".lua")
]

# The ways in which the sources build an error reply. Code that only recognizes a node's error matches none of them.
REPLIES = [
    re.compile(r'(?:resp_error|reply_error|API_REJECT|mapping_fail)\([^";()]*"([A-Z]{3,})(?: [^"]|" KW_)'),
    re.compile(r'"-([A-Z]{3,}) (?:[^"\n]|"\s+")*\\r\\n"'),
    re.compile(r'kw_str_printf\(text,\s+"([A-Z]{3,}) '),  # proxy/request/durable/durable.c
    re.compile(r'\bbefore "([A-Z]{3,}) '),  # base/dialect.h
    re.compile(r"""(?:err ?= ?|error_reply\()(?:string\.format)?\(?['"]([A-Z]{3,}) """),
]


def codes_in_sources():
    return {code for path in SOURCES for pattern in REPLIES for code in pattern.findall(path.read_text())}


def codes_on_page():
    return set(re.findall(r"^\| \[?`([A-Z]+)`", docs.read("reference/errors.md"), re.M))


def test_every_code_is_documented():
    # This one never leaves the proxy.
    assert codes_in_sources() - codes_on_page() == {"UNVERIFIED"}


def test_every_documented_code_exists():
    # This one comes from the server module, and the proxy passes it on.
    assert codes_on_page() - codes_in_sources() == {"LOCKED"}
