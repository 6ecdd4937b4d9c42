/*
 * `before` must be a restore point to which the write does not come back. The last one before the write is not enough:
 * its transaction may have committed by then, and the restore would finish it. So the search follows the internal keys
 * that a write is replicated with (in_flight.c), and takes the last point before the first of them was created.
 */
#include "cli/backup/log_search.h"

#include <stdio.h>
#include <xxhash.h>

#include "base/alloc.h"
#include "base/glob.h"
#include "base/resp/request_parser.h"
#include "cli/backup/log/moment.h"
#include "cli/backup/log/positions.h"
#include "cli/connect/naming.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/namespace.h"
#include "lua/library/library.h"

enum { TAG_END = sizeof("keyway:{@@@@}") - 1, NAME_SHOWN_BYTES = 200 };
enum { LOOK_BACK_MS = 10 * 60 * 1000 }; /* before --since, for the transactions that had already started */

/* The commands in a replication stream whose only key is not their first argument. A log is read without a server. */
static const struct key_rule {
    const char *name;
    int first, last, step; /* `last` is -1 for the last argument. Without a step, the command has no keys. */
    bool is_hidden;
} key_rules[] = {
    {"DEL", 1, -1, 1, false},
    {"UNLINK", 1, -1, 1, false},
    {"MSET", 1, -1, 2, false},
    {"MSETNX", 1, -1, 2, false},
    {"RENAME", 1, 2, 1, false},
    {"RENAMENX", 1, 2, 1, false},
    {"SMOVE", 1, 2, 1, false},
    {"LMOVE", 1, 2, 1, false},
    {"RPOPLPUSH", 1, 2, 1, false},
    {"COPY", 2, 2, 1, false},
    {"BITOP", 2, 2, 1, false},
    {"XGROUP", 2, 2, 1, false},
    {.name = "FLUSHALL"},
    {.name = "FLUSHDB"},
    {"PING", .is_hidden = true},
    {"REPLCONF", .is_hidden = true},
    {"SELECT", .is_hidden = true},
    {"PUBLISH", .is_hidden = true},
    {"SPUBLISH", .is_hidden = true},
    {"CLUSTER", .is_hidden = true},
    {"SCRIPT", .is_hidden = true},
    {"RESTORE-ASKING", .is_hidden = true},
};

struct stream {
    char *shard;            /* owned */
    bool is_aligned;        /* `unparsed` starts with a command */
    struct kw_str unparsed; /* owned */
    int64_t offset;         /* of its start */
    json_t *found;          /* owned; the writes that await their next restore point */

    /* The current transaction of the stream, or else the current command. */
    bool is_in_multi, is_migration;
    size_t first_found;
    int64_t before_ms;
};

struct search {
    const struct kw_log_search_options *options;
    struct kw_cli_naming naming;
    struct stream *streams; /* owned */
    size_t stream_count;
    int64_t point_ms; /* the last restore point so far, or 0 */
    bool is_reading;  /* the streams are being parsed */

    /* The last restore point before each was created, by the hash of its name. */
    json_t *records;  /* owned; of transactions and batches */
    json_t *locks;    /* owned; an object of fields for each lock hash */
    json_t *finished; /* owned; the records to forget at the next point, when all shards have caught up */

    struct kw_arg *argv; /* owned */
    struct kw_str name;  /* owned; a buffer */
    size_t printed;
};

/* ---- Output */

static void print_entry(struct search *search, json_t *entry, int64_t after_ms) {
    const struct kw_log_search_options *options = search->options;
    if (after_ms != 0 && after_ms < options->since_ms) return;
    int64_t before_ms = kw_segment_number(entry, "before");
    struct kw_moment_text before = kw_moment_format(before_ms), after = kw_moment_format(after_ms);
    if (options->json) {
        struct kw_str text = {0};
        kw_json_append(&text,
                       json_pack("{ss? ss? sO sO sO}", "before", before_ms != 0 ? before.text : NULL, "after",
                                 after_ms != 0 ? after.text : NULL, "command", json_object_get(entry, "command"), "key",
                                 json_object_get(entry, "key"), "database", json_object_get(entry, "database")));
        (void)printf("%s%s", search->printed == 0 ? "[" : ",\n", text.data);
        kw_str_deinit(&text);
    } else {
        if (search->printed == 0) (void)printf("%-24s  %-24s  %-10s  %s\n", "BEFORE", "AFTER", "COMMAND", "KEY");
        (void)printf("%-24s  %-24s  %-10s  %s\n", before_ms != 0 ? before.text : "-", after_ms != 0 ? after.text : "-",
                     KW_CLI_PRINTABLE(kw_segment_text(entry, "command")), kw_segment_text(entry, "shown"));
    }
    search->printed++;
}

/* Prints the stream's finished writes up to this offset. */
static void print_found(struct search *search, struct stream *stream, int64_t offset, int64_t after_ms) {
    json_t *rest = json_array();
    size_t finished = stream->is_in_multi ? stream->first_found : json_array_size(stream->found);
    for (size_t i = 0; i < json_array_size(stream->found); i++) {
        json_t *entry = json_array_get(stream->found, i);
        if (i < finished && kw_segment_number(entry, "offset") < offset)
            print_entry(search, entry, after_ms);
        else
            json_array_append(rest, entry);
    }
    stream->first_found = finished - (json_array_size(stream->found) - json_array_size(rest));
    json_decref(stream->found);
    stream->found = rest;
}

/* ---- Internal keys */

static struct hashed { char text[17]; } hash_of(struct kw_arg name) {
    struct hashed hashed;
    (void)snprintf(hashed.text, sizeof(hashed.text), "%016llx", (unsigned long long)XXH3_64bits(name.data, name.len));
    return hashed;
}

/* Makes the stream's current writes depend on a member of `object`, and creates that if it is new. */
static void depend_on(struct stream *stream, json_t *object, const char *name, bool creates) {
    const json_t *known = json_object_get(object, name);
    if (known != NULL && json_integer_value(known) < stream->before_ms) stream->before_ms = json_integer_value(known);
    if (known == NULL && creates) json_object_set_new(object, name, json_integer(stream->before_ms));
}

static void note_locks(struct search *search, struct stream *stream, struct kw_arg key, size_t argc, bool deletes) {
    const struct kw_arg *argv = search->argv;
    struct hashed name = hash_of(key);
    if (json_object_get(search->locks, name.text) == NULL) json_object_set_new(search->locks, name.text, json_object());
    json_t *fields = json_object_get(search->locks, name.text), *value;
    bool sets = kw_arg_is(&argv[0], "hset");
    if (deletes) {
        const char *field;
        json_object_foreach(fields, field, value) depend_on(stream, fields, field, false);
        json_object_clear(fields);
    } else if (sets || kw_arg_is(&argv[0], "hdel")) {
        for (size_t i = 2; i < argc; i += sets ? 2 : 1) {
            depend_on(stream, fields, hash_of(argv[i]).text, sets);
            if (!sets) json_object_del(fields, hash_of(argv[i]).text);
        }
    }
}

/* A record has the same name after its tag in every slot. */
static void note_internal_key(struct search *search, struct stream *stream, struct kw_arg key, size_t argc) {
    if (key.len <= TAG_END || !kw_starts_with(key.data, key.len, "keyway:{")) return;
    struct kw_arg kind = {key.data + TAG_END, key.len - TAG_END};
    bool deletes = kw_arg_is(&search->argv[0], "unlink") || kw_arg_is(&search->argv[0], "del");
    if (kw_arg_equals(kind, "locks")) {
        note_locks(search, stream, key, argc, deletes);
    } else if (kw_starts_with(kind.data, kind.len, "txn:") || kw_starts_with(kind.data, kind.len, "part:")) {
        depend_on(stream, search->records, hash_of(kind).text, !deletes);
        if (deletes) json_array_append_new(search->finished, json_string(hash_of(kind).text));
    } else if (kw_arg_equals(kind, "backup")) {
        stream->is_migration = true; /* the keys that it deletes have only moved */
    }
}

/* ---- Commands */

static void add_entry(const struct search *search, struct stream *stream, const struct kw_arg *key, int database) {
    struct kw_str shown = {0};
    if (key != NULL) kw_cli_naming_shorten(&shown, key->data, key->len, NAME_SHOWN_BYTES);
    if (key != NULL && key->len == 0) kw_str_append_text(&shown, "\"\"");
    if (database > 0) kw_str_printf(&shown, " (database %d)", database);
    struct kw_str command = {0};
    kw_str_append(&command, search->argv[0].data, search->argv[0].len);
    for (size_t i = 0; i < command.len; i++)
        if (command.data[i] >= 'a' && command.data[i] <= 'z') command.data[i] -= 'a' - 'A';
    json_array_append_new(
        stream->found, json_pack("{so so so so sI}", "command", kw_json_bytes(command.data, command.len), "key",
                                 key != NULL ? kw_json_bytes(key->data, key->len) : json_null(), "database",
                                 key != NULL ? json_integer(database) : json_null(), "shown",
                                 kw_json_text(shown.len > 0 ? shown.data : "-"), "offset", (json_int_t)stream->offset));
    kw_str_deinit(&command);
    kw_str_deinit(&shown);
}

static void match_key(struct search *search, struct stream *stream, struct kw_arg stored) {
    const char *pattern = search->options->pattern;
    int database = kw_cli_naming_database(&search->naming, stored);
    if (database < 0) return;
    struct kw_arg name = stored;
    if (database > 0) {
        name = kw_namespace_restore(kw_namespace_get((unsigned)database), stored.data, stored.len, NULL);
    } else if (search->naming.families != NULL && stored.len > 0) {
        kw_str_set(&search->name, stored.data, stored.len); /* only for its size */
        name = kw_families_restore_any(search->naming.families, stored.data, stored.len, search->name.data);
    }
    if (name.data == NULL) name = stored;
    if (pattern == NULL || strcmp(pattern, "*") == 0 ||
        kw_glob_match(pattern, strlen(pattern), name.data, name.len, false))
        add_entry(search, stream, &name, database);
}

/* SORT and GEORADIUS write only to the key of their last STORE option, which starts at `first` or later. */
static struct key_rule store_rule(const struct kw_arg *argv, size_t argc, size_t first) {
    struct key_rule rule = {.is_hidden = true};
    for (size_t i = first; i + 1 < argc; i++) {
        if (kw_arg_is(&argv[i], "store") || kw_arg_is(&argv[i], "storedist")) {
            i++;
            rule = (struct key_rule){.first = (int)i, .last = (int)i, .step = 1};
        } else if (kw_arg_is(&argv[i], "by") || kw_arg_is(&argv[i], "get")) {
            i++; /* a pattern can be any word */
        }
    }
    return rule;
}

/* Keyway stores its own state in libraries, with FUNCTION LOAD [REPLACE] CODE and FUNCTION DELETE NAME. */
static bool changes_internal_library(const struct kw_arg *argv, size_t argc) {
    static const char header[] = "#!lua name=";
    struct kw_arg name = argv[argc - 1];
    if (kw_starts_with(name.data, name.len, header)) {
        struct kw_arg rest = {name.data + strlen(header), name.len - strlen(header)};
        name = kw_arg_cut(&rest, '\n');
    }
    return name.len <= NAME_SHOWN_BYTES && kw_library_is_internal(KW_CLI_TEXT("%.*s", (int)name.len, name.data));
}

static struct key_rule rule_of(const struct kw_arg *argv, size_t argc) {
    if (kw_arg_is(&argv[0], "sort")) return store_rule(argv, argc, 2);
    if (kw_arg_is(&argv[0], "georadius")) return store_rule(argv, argc, 6);
    if (kw_arg_is(&argv[0], "georadiusbymember")) return store_rule(argv, argc, 5);
    if (kw_arg_is(&argv[0], "function")) return (struct key_rule){.is_hidden = changes_internal_library(argv, argc)};
    if (kw_arg_is(&argv[0], "msetex") && argc > 1) {
        uint64_t count = kw_arg_digits(argv[1].data, argv[1].data + argv[1].len);
        return (struct key_rule){.first = 2, .last = count < argc / 2 ? 2 * (int)count : -1, .step = 2};
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(key_rules); i++)
        if (kw_arg_is(&argv[0], key_rules[i].name)) return key_rules[i];
    return (struct key_rule){.first = 1, .last = 1, .step = 1};
}

static void read_write(struct search *search, struct stream *stream, size_t argc) {
    const struct kw_log_search_options *options = search->options;
    const struct kw_arg *argv = search->argv;
    struct key_rule rule = rule_of(argv, argc);
    if (rule.is_hidden) return;
    bool is_wanted =
        search->point_ms <= options->until_ms && (options->command == NULL || kw_arg_is(&argv[0], options->command));
    /* A flush affects the keys of every pattern. */
    if (rule.step == 0 && is_wanted && (options->pattern == NULL || !kw_arg_is(&argv[0], "function")))
        add_entry(search, stream, NULL, 0);

    size_t end = rule.last < 0 ? argc : (size_t)rule.last + 1;
    for (size_t i = (size_t)rule.first; rule.step > 0 && i < end && i < argc; i += (size_t)rule.step) {
        if (kw_namespace_is_internal(argv[i].data, argv[i].len))
            note_internal_key(search, stream, argv[i], argc);
        else if (is_wanted)
            match_key(search, stream, argv[i]);
    }
}

static void read_command(struct search *search, struct stream *stream, size_t argc) {
    if (!stream->is_in_multi) {
        stream->first_found = json_array_size(stream->found);
        stream->before_ms = search->point_ms;
        stream->is_migration = false;
    }
    if (kw_arg_is(&search->argv[0], "multi") || kw_arg_is(&search->argv[0], "exec"))
        stream->is_in_multi = kw_arg_is(&search->argv[0], "multi");
    else
        read_write(search, stream, argc);
    if (stream->is_in_multi) return;
    for (size_t i = json_array_size(stream->found); i-- > stream->first_found;) {
        json_object_set_new(json_array_get(stream->found, i), "before", json_integer(stream->before_ms));
        if (stream->is_migration) json_array_remove(stream->found, i);
    }
}

/* ---- Records */

static struct stream *stream_of(struct search *search, const char *shard) {
    for (size_t i = 0; i < search->stream_count; i++)
        if (strcmp(search->streams[i].shard, shard) == 0) return &search->streams[i];
    search->streams = kw_realloc(search->streams, (search->stream_count + 1) * sizeof(*search->streams));
    search->streams[search->stream_count] = (struct stream){.shard = kw_strdup(shard), .found = json_array()};
    return &search->streams[search->stream_count++];
}

/* Forgets the writes that a failover has lost, or the flush with which a node was emptied after it had left. */
static void forget_found(struct stream *stream, int64_t from_offset, bool only_flushes) {
    for (size_t i = json_array_size(stream->found); i-- > 0;) {
        const json_t *entry = json_array_get(stream->found, i);
        if (kw_segment_number(entry, "offset") < from_offset) continue;
        if (!only_flushes || json_is_null(json_object_get(entry, "key"))) json_array_remove(stream->found, i);
    }
}

/* Continues at an offset at which a command starts. */
static void align(struct search *search, struct stream *stream, int64_t offset) {
    size_t kept = stream->is_in_multi ? stream->first_found : json_array_size(stream->found);
    while (json_array_size(stream->found) > kept) json_array_remove(stream->found, json_array_size(stream->found) - 1);
    stream->is_in_multi = false;
    stream->is_aligned = search->is_reading;
    stream->offset = offset;
    kw_str_clear(&stream->unparsed);
}

static bool read_data(struct search *search, const struct kw_timeline *timeline, struct kw_segment_reader *record) {
    struct stream *stream = stream_of(search, kw_segment_text(record->head, "shard"));
    struct kw_str *unparsed = &stream->unparsed;
    stream->is_aligned &=
        search->is_reading && stream->offset + (int64_t)unparsed->len == kw_segment_number(record->head, "offset");
    if (!stream->is_aligned) return true;
    if (!kw_segment_read_body(record, unparsed))
        return kw_report_error("The file '%s/%s' does not match its checksum, so the search is incomplete. Replace it "
                               "with an intact copy, or pass --since or --until.",
                               timeline->path, kw_segment_file(timeline->segments.at[timeline->index]).text);
    struct kw_arg rest = {unparsed->data, unparsed->len};
    for (size_t before = rest.len, argc; before > 0 && (argc = kw_request_parser_next_argv(&rest, &search->argv)) > 0;
         before = rest.len) {
        read_command(search, stream, argc);
        stream->offset += (int64_t)(before - rest.len);
    }
    if (rest.len < unparsed->len) memmove(unparsed->data, rest.data, rest.len + 1);
    unparsed->len = rest.len;
    return true;
}

static void read_point(struct search *search, const struct kw_timeline *timeline, const json_t *head) {
    const struct kw_log_search_options *options = search->options;
    int64_t time_ms = kw_segment_number(head, "time");
    search->is_reading = time_ms >= options->since_ms - LOOK_BACK_MS && time_ms <= options->until_ms;
    const json_t *cuts = json_object_get(head, "shards");
    for (size_t i = 0; i < json_array_size(cuts); i++) {
        const json_t *cut = json_array_get(cuts, i);
        struct stream *stream = stream_of(search, kw_segment_text(cut, "shard"));
        int64_t offset = kw_segment_number(cut, "offset");
        if (json_array_size(stream->found) > 0) print_found(search, stream, offset, time_ms);
        bool ends_here = kw_segment_number(kw_positions_shard(timeline->positions, stream->shard), "end") == offset;
        if (!stream->is_aligned && ends_here) align(search, stream, offset);
    }
    for (size_t i = 0; i < json_array_size(search->finished); i++)
        json_object_del(search->records, json_string_value(json_array_get(search->finished, i)));
    json_array_clear(search->finished);
    search->point_ms = time_ms;
}

static bool read_naming(struct search *search, const json_t *head) {
    char why[160];
    const json_t *settings = json_object_get(head, "fixed_settings");
    struct kw_cli_naming *naming = &search->naming;
    naming->databases = (unsigned)strtoul(kw_segment_text(settings, "databases"), NULL, 10);
    kw_families_free(naming->families);
    naming->families = kw_families_new(kw_segment_text(head, "families"), why, sizeof(why));
    if (naming->families == NULL ||
        !kw_namespace_parse_spread(kw_segment_text(settings, "databases-spread"), &naming->spread))
        return kw_report_error("Cannot read the key families or the settings in the log. Use a newer keyway-cli.");
    kw_namespace_set_spread(naming->spread);
    return true;
}

static bool visit(void *ctx, const struct kw_timeline *timeline, struct kw_segment_reader *record) {
    struct search *search = ctx;
    const json_t *head = record->head;
    if (kw_segment_is(head, "data")) return read_data(search, timeline, record);
    if (kw_segment_is(head, "metadata")) return read_naming(search, head);
    if (timeline->is_restorable) read_point(search, timeline, head);
    if (kw_segment_is(head, "start") || kw_segment_is(head, "branch")) {
        struct stream *stream = stream_of(search, kw_segment_text(head, "shard"));
        int64_t offset = kw_segment_number(head, "offset");
        /* A branch can start in the middle of a command, if the follower had not received all that was shared. */
        bool continues = kw_segment_is(head, "branch") && offset >= stream->offset + (int64_t)stream->unparsed.len;
        if (!continues) align(search, stream, offset);
        if (!continues && kw_segment_is(head, "branch")) forget_found(stream, offset, false);
        if (kw_segment_is(head, "start")) print_found(search, stream, INT64_MAX, 0);
    } else if (kw_segment_is(head, "drop")) {
        struct stream *stream = stream_of(search, kw_segment_text(head, "shard"));
        align(search, stream, 0);
        forget_found(stream, 0, true);
        print_found(search, stream, INT64_MAX, 0);
    }
    return true;
}

bool kw_log_search_run(struct kw_timeline *timeline, const struct kw_log_search_options *options) {
    struct search search = {.options = options,
                            .naming.databases = KW_DATABASES_MAX,
                            .records = json_object(),
                            .locks = json_object(),
                            .finished = json_array(),
                            .is_reading = options->since_ms == 0};
    bool good = kw_timeline_scan(timeline, visit, &search);
    for (struct stream *stream = search.streams; stream < search.streams + search.stream_count; stream++) {
        if (good) print_found(&search, stream, INT64_MAX, 0);
        kw_free(stream->shard);
        kw_str_deinit(&stream->unparsed);
        json_decref(stream->found);
    }
    if (options->json && (good || search.printed > 0))
        (void)puts(search.printed == 0 ? "[]" : "]");
    else if (good && search.printed == 0)
        (void)puts(options->command == NULL
                       ? "No write in the log matches."
                       : "No write in the log matches. Try without --command, because the log has the effects of "
                         "commands. For example, DEL and FLUSHDB can appear as UNLINK, and EXPIRE as PEXPIREAT.");
    if (good && timeline->problem_count > 0)
        good = kw_report_error("The search is incomplete, because the file %s. Run `keyway-cli backup verify`.",
                               json_string_value(json_array_get(timeline->problems, 0)));

    kw_cli_naming_deinit(&search.naming);
    json_decref(search.records);
    json_decref(search.locks);
    json_decref(search.finished);
    kw_free(search.streams);
    kw_free(search.argv);
    kw_str_deinit(&search.name);
    return good;
}
