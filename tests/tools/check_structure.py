#!/usr/bin/python3
"""Checks the names of files and functions, who changes a request, and the limits for call cycles, structs and assertions.

Pass -v to list what is closest to each limit.

The check reads the sources as text, so it relies on their being formatted with clang-format.
"""
import itertools
import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
PRODUCT = ("base", "cluster", "lua", "raft", "meta", "proxy", "cli", "module")
MIN_ASSERTIONS_PER_1000_LINES = 5
MAX_FILES_PER_CYCLE = 9
MAX_FIELDS_PER_STRUCT = 50
# These have one field for each configuration directive.
SETTINGS = re.compile(r"kw_\w*settings")
# Only these files may read a clock that starts when the host boots. api.h only declares the server's function.
CLOCK_FILES = ("base/clock.c", "base/raw_clock.h", "module/server/clock.h", "module/server/api.h")
RAW_CLOCK = re.compile(r"\b(?:CLOCK_MONOTONIC\w*|CLOCK_BOOTTIME|uv_now|uv_hrtime|uv_clock_gettime|MonotonicMicroseconds)\b")
# A paused leader must not change a node, so the service sends only through meta/leader/authority.c. The other two files
# send to metadata nodes. The service also runs locator.c.
SENDING_FILES = ("meta/leader/authority.c", "meta/failover/vote_sender.c", "meta/status/reports.c")
SERVICE = ("meta/", "cluster/discovery/locator.c")
RAW_SEND = re.compile(r"\b(?:kw_control_link_command|kw_failure_detector_command|kw_discovery_command|kw_primaries_send)\b")
# The files that may change each part of struct kw_request, by the name and the type of that member. Paths are in proxy/.
# The features create and plan requests. Of the code that sends them, only a few files do, for requests of their own.
SENDING = r"order/|request/\w+/(?:send|transmit|exclusive|rejection|lock_retry|link_events|link_loss|reply_queue|confirmation)\."
REQUEST_WRITERS = {
    ("plan", "kw_request_plan"): rf"(?!{SENDING})",
    ("order", "kw_order_entry"): r"order/",
    ("order", "kw_order_queue"): r"order/",
    ("attempt", "kw_request_attempt"): r"order/|upstream/|request/|dispatch/dispatch\.c|txn/|batch/members\.c",
    ("replay", "kw_request_replay"): r"families/|dispatch/|multi/|txn/|order/queue\.c|request/(?:fan_out|blocking/wait_queue)\.c|core/(?:request|client_command)\.c",
    ("blocking", "kw_request_blocking"): r"request/|clients/unblock\.c|txn/",
    ("fence", "kw_request_fence"): r"locks/|multi/multi\.c",
    ("tracking", "kw_request_tracking"): r"tracking/|request/(?:enqueue|fan_out)\.c|txn/|batch/members\.c",
    ("coalesced", "kw_request_coalesced"): r"request/send/coalesce\.c",
}
# Only proxy/order/ decides that a request waits or is sent again.
ORDER_DECISION = re.compile(r"\bkw_order_(?:queue_(?:append|park|withdraw)|retry_(?:count|route_again)|deadline_(?:stop|restart)_clock)\b")
# The C library or the server dictates these names, or they wrap the C function of the same name.
DICTATED_NAME = re.compile(r"main|syscall|RedisModule_\w+|kw_(?:malloc|calloc|realloc|strn?dup|free)(?:_try)?")

COMMENT_OR_LITERAL = re.compile(r"""/\*.*?\*/|//[^\n]*|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'""", re.S)
ATTRIBUTE = re.compile(r"(?:__attribute__\(\(.*?\)\)|KW_PRINTF\(.*?\)) ?")  # these look like function names
WRAPPED_RETURN_TYPE = re.compile(r"^(\w[\w *]*)\n(?=\w+\()", re.M)
PUBLIC_FUNCTION = re.compile(r"^(?!.*\bstatic\b)(?:\w[^\n;=(]*?[ *])?(\w+)\([^;{}]*\) \{$", re.M)
DECLARED_FUNCTION = re.compile(r"^(?!static|typedef)\w[^\n;=(]*?(\w+)\([^;{}]*\)\s*;", re.M)
STATIC_NAME = re.compile(r"^static\b[^;=(\[{]*?(\w+) ?[;=(\[]", re.M)
STRUCT = re.compile(r"^struct (\w+) \{$(.*?)^\}", re.M | re.S)


def read_files():
    """Returns the text of each product file by relative path."""
    paths = (path for top in PRODUCT for path in sorted((ROOT / top).rglob("*")) if path.suffix in (".c", ".h", ".lua"))
    return {str(path.relative_to(ROOT)): path.read_text() for path in paths}


def code_of(text):
    """Removes comments, literals and attributes, and puts each function's name on the line of its return type."""
    return WRAPPED_RETURN_TYPE.sub(r"\1 ", ATTRIBUTE.sub("", COMMENT_OR_LITERAL.sub("", text)))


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


def has_prefix(name, prefix):
    return name == prefix or name.startswith(prefix + "_")


def allowed_prefixes(path):
    """For meta/locks/quota.c, returns kw_quota, kw_meta_quota, kw_locks_quota, kw_lock_quota and so on."""
    *directories, noun = path.removesuffix(".c").split("/")
    spellings = [("", directory, re.sub("ies$", "y", directory).removesuffix("s")) for directory in directories]
    prefixes = {"_".join(filter(None, ("kw", *qualifiers, noun))) for qualifiers in itertools.product(*spellings)}
    return sorted(prefixes, key=lambda prefix: (len(prefix), prefix))


def is_header_of(header, path, prefix):
    """Accepts the file's own header, and that of a component which spans several files and is named in the prefix.

    For example, stream.h may declare kw_stream_tls_*(), and failover/internal.h may declare kw_failover_manual_*().
    """
    header, path = pathlib.PurePath(header), pathlib.PurePath(path)
    if header.parent != path.parent:
        return False
    noun = header.stem.removesuffix("_internal")
    if noun in ("internal", header.parent.name):
        noun = re.sub("(?:ie)?s$", "", header.parent.name)
        return "_" + noun in prefix
    return has_prefix(path.stem, noun)


def naming_problems(sources):
    """Yields a message wherever a function's name does not lead to its file and its header. See CONTRIBUTING.md."""
    header_of = {name: path for path, code in sources.items() if path.endswith(".h") for name in DECLARED_FUNCTION.findall(code)}
    file_of_prefix, prefix_of_function = {}, {}
    for path, code in sources.items():
        names = [name for name in PUBLIC_FUNCTION.findall(code) if not DICTATED_NAME.fullmatch(name)]
        if not path.endswith(".c") or not names:
            continue
        prefix = max(allowed_prefixes(path), key=lambda prefix: sum(has_prefix(name, prefix) for name in names))
        if strays := [name for name in names if not has_prefix(name, prefix)]:
            yield f"{path} exports {', '.join(strays)}. Use the prefix {prefix}, or rename the file."
            continue
        if file_of_prefix.setdefault(prefix, path) != path:
            yield f"{path} shares the prefix {prefix} with {file_of_prefix[prefix]}. Add the directory to one of them."
        prefix_of_function.update(dict.fromkeys(names, prefix))
        for header in sorted({header_of[name] for name in names if name in header_of}):
            if not is_header_of(header, path, prefix):
                yield f"{path} is declared in {header}. Give it a header of the same name."
    for name, prefix in prefix_of_function.items():
        longest = max((other for other in file_of_prefix if has_prefix(name, other)), key=len)
        if longest != prefix:
            yield f"{file_of_prefix[prefix]} exports {name}, which a reader would look for in {file_of_prefix[longest]}."


def ownership_problems(sources, structs):
    """Yields a message wherever a file changes a part of a request that belongs to other code."""
    for (member, struct), writers in REQUEST_WRITERS.items():
        fields = "|".join(re.findall(r"(\w+)(?: : \d+)?[,;]", dict(structs)[struct]))
        change = re.compile(rf"(?:->|pipeline\.){member}\.(?:{fields}) *(?:[|&+-]?=(?!=)|\+\+|--)")
        for path, code in sources.items():
            if path.startswith("proxy/") and not re.match(writers, path.removeprefix("proxy/")) and change.search(code):
                yield f"{path} changes req->{member}, which belongs to other code. Call a function of its owner."


def simulator_problems(sources):
    """Yields a message for each flag that proxy/order/ reads, and that its simulator is not required to set."""
    simulator = "tests/unit/proxy/test_order_sim.c"
    flags = {flag for path, code in sources.items() if path.startswith("proxy/order/") for flag in re.findall(r"KW_REQF_\w+", code)}
    for flag in sorted(flags - set(re.findall(r"KW_REQF_\w+", (ROOT / simulator).read_text()))):
        yield f"proxy/order/ reads {flag}. Make the simulator set it, and list it in {simulator}."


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
        if not path.startswith("proxy/order/") and (decision := ORDER_DECISION.search(code)):
            print(f"{path} uses {decision[0]}. Report the event to proxy/order/ instead, and let it decide: see order.h.")
            failed = True
        if path.startswith(SERVICE) and path not in SENDING_FILES and (send := RAW_SEND.search(code)):
            print(f"{path} uses {send[0]}, which also works on a former leader. Use kw_authority_send() or kw_authority_query().")
            failed = True
    for problem in itertools.chain(naming_problems(sources), ownership_problems(sources, structs), simulator_problems(sources)):
        print(problem)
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
