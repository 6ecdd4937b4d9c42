#!/usr/bin/python3
"""Checks the limits for call cycles, structs and assertions. Pass -v to list what is closest to each limit.

The check reads the sources as text, so it relies on their being formatted with clang-format.
"""
import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
PRODUCT = ("base", "cluster", "lua", "raft", "meta", "proxy", "cli", "module")
MIN_ASSERTIONS_PER_1000_LINES = 5
MAX_FILES_PER_CYCLE = 12
MAX_FIELDS_PER_STRUCT = 50
# These have one field for each configuration directive.
SETTINGS = re.compile(r"kw_\w*settings")
# Only these files may read a clock that starts when the host boots. api.h only declares the server's function.
CLOCK_FILES = ("base/clock.c", "module/server/clock.h", "module/server/api.h")
RAW_CLOCK = re.compile(r"\b(?:CLOCK_MONOTONIC\w*|CLOCK_BOOTTIME|uv_now|uv_hrtime|uv_clock_gettime|MonotonicMicroseconds)\b")
# A paused leader must not change a node, so the service sends only through meta/leader/authority.c. The other two files
# send to metadata nodes. The service also runs address_changes.c.
SENDING_FILES = ("meta/leader/authority.c", "meta/failover/vote_sender.c", "meta/status/proxy_reports.c")
SERVICE = ("meta/", "cluster/discovery/address_changes.c")
RAW_SEND = re.compile(r"\b(?:kw_control_link_command|kw_prober_command|kw_discovery_command|kw_round_send)\b")

COMMENT_OR_LITERAL = re.compile(r"""/\*.*?\*/|//[^\n]*|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'""", re.S)
ATTRIBUTE = re.compile(r"(?:__attribute__\(\(.*?\)\)|KW_PRINTF\(.*?\)) ?")  # these look like function names
PUBLIC_FUNCTION = re.compile(r"^(?!.*\bstatic\b)(?:\w[^\n;=(]*?[ *])?(\w+)\([^;{}]*\) \{$", re.M)
STATIC_NAME = re.compile(r"^static\b[^;=(\[{]*?(\w+) ?[;=(\[]", re.M)
STRUCT = re.compile(r"^struct (\w+) \{$(.*?)^\}", re.M | re.S)


def read_files():
    """Returns the text of each product file by relative path."""
    paths = (path for top in PRODUCT for path in sorted((ROOT / top).rglob("*")) if path.suffix in (".c", ".h", ".lua"))
    return {str(path.relative_to(ROOT)): path.read_text() for path in paths}


def code_of(text):
    """Removes comments, literals and attributes."""
    return ATTRIBUTE.sub("", COMMENT_OR_LITERAL.sub("", text))


def call_graph(sources):
    """Maps each .c file to the files whose functions it calls or takes the address of."""
    units = {path: code for path, code in sources.items() if path.endswith(".c")}
    defined_in = {name: path for path, code in units.items() for name in PUBLIC_FUNCTION.findall(code) if name != "main"}
    graph = {}
    for path, code in units.items():
        names = set(re.findall(r"(?<![\w.])(?<!->)(?<!struct )(?<!enum )\w+", code)) - set(STATIC_NAME.findall(code))
        graph[path] = {defined_in[name] for name in names if name in defined_in}
    return graph


def cycles(graph):
    """Returns the strongly connected components."""
    reachable = {}
    for start in graph:
        seen, pending = {start}, [start]
        while pending:
            found = graph[pending.pop()] - seen
            seen |= found
            pending += found
        reachable[start] = seen
    return {frozenset(other for other in seen if start in reachable[other]) for start, seen in reachable.items()}


def count_fields(body):
    """Counts declarators, including those of nested structs and unions."""
    while "(" in body:
        body = re.sub(r"\([^()]*\)", "", body)
    return len(re.findall(r"[^}];|,", body))


def main():
    files = read_files()
    lines = {path: text.count("\n") for path, text in files.items()}
    sources = {path: code_of(text) for path, text in files.items() if not path.endswith(".lua")}
    structs = [(name, body) for code in sources.values() for name, body in STRUCT.findall(code)]
    # For each unit, a list of (size, limit, name).
    checks = {
        "files in a call cycle": [(len(cycle), MAX_FILES_PER_CYCLE, " ".join(sorted(cycle))) for cycle in cycles(call_graph(sources))],
        "fields in a struct": [(count_fields(body), MAX_FIELDS_PER_STRUCT, name) for name, body in structs if not SETTINGS.fullmatch(name)],
    }
    verbose, failed = "-v" in sys.argv, False
    for unit, sizes in checks.items():
        for rank, (size, limit, name) in enumerate(sorted(sizes, key=lambda row: row[1] - row[0])):
            if size > limit or (verbose and rank < 8):
                print(f"{size} {unit} (limit: {limit}): {name}")
            failed |= size > limit
    for path, code in sources.items():
        if path not in CLOCK_FILES and (clock := RAW_CLOCK.search(code)):
            print(f"{path} uses {clock[0]}, which is near 0 after a boot. Use base/clock.h or module/server/clock.h.")
            failed = True
        if path.startswith(SERVICE) and path not in SENDING_FILES and (send := RAW_SEND.search(code)):
            print(f"{path} uses {send[0]}, which also works on a former leader. Use kw_authority_send() or kw_node_query().")
            failed = True
    assertions, total = sum(code.count("KW_ASSERT(") for code in sources.values()), sum(lines.values())
    too_few = assertions * 1000 < MIN_ASSERTIONS_PER_1000_LINES * total
    if too_few or verbose:
        print(f"{assertions} assertions in {total} lines (minimum: {MIN_ASSERTIONS_PER_1000_LINES} per 1,000 lines)")
    if not (failed or too_few):
        print("The code is within its limits.")
    return int(failed or too_few)


if __name__ == "__main__":
    sys.exit(main())
