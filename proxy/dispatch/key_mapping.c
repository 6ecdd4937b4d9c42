/*
 * Maps a command: applies key family rules, then calls the mapper for the command's name rule (key_mapping.h). Most
 * commands only have their RESP frame copied with the stored key names. Others are re-encoded, some as database scripts
 * (lua/rewrite/db_script.h).
 */
#include "proxy/dispatch/key_mapping.h"

#include <string.h>

#include "base/alloc.h"
#include "base/outq.h"
#include "base/resp/command.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/slot.h"
#include "lua/rewrite/db_script.h"
#include "lua/rewrite/keyspace_preamble.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/reserved_keys.h"
#include "proxy/session/flush_event.h"
#include "proxy/session/handler.h"

/* ---- Renaming keys in a frame, without copying large arguments */

struct copy {
    const struct kw_frame_source *from;
    struct kw_chunk *to;
    size_t done; /* bytes of the old frame that have been copied or replaced */
    unsigned big;
};

/* Copies the old frame up to offset `upto`, and adjusts the offsets of the large arguments in that range. */
static void copy_upto(struct copy *copy, size_t upto) {
    KW_ASSERT(copy->done <= upto && upto <= copy->from->len);
    for (; copy->big < copy->from->big_count && copy->from->bigs[copy->big].at <= upto; copy->big++) {
        copy->from->bigs[copy->big].at += copy->to->len - copy->done;
    }
    memcpy(copy->to->data + copy->to->len, copy->from->base + copy->done, upto - copy->done);
    copy->to->len += upto - copy->done;
    copy->done = upto;
}

static void copy_name(struct copy *copy, const struct kw_namespace *ns, struct kw_arg *name,
                      const struct kw_request_arg *parsed) {
    const char *base = copy->from->base;
    size_t header = parsed->off - 2;
    while (base[header] != '$') header--;
    copy_upto(copy, header);
    struct kw_chunk *to = copy->to;
    size_t len = kw_namespace_stored_len(ns, name->data, name->len);
    to->len += kw_str_format_resp_header(to->data + to->len, '$', len);
    kw_namespace_store(ns, name->data, name->len, to->data + to->len);
    *name = (struct kw_arg){to->data + to->len, len};
    to->len += len;
    copy->done = parsed->off + parsed->len;
}

/* Replaces these keys with their stored names and leaves the other arguments unchanged. */
static bool rename_keys(struct kw_key_mapping *mapping, const struct kw_key_positions *keys) {
    const struct kw_frame_source *frame = mapping->frame;
    struct kw_mapped_command *out = mapping->out;
    size_t capacity = frame->len + keys->count * (KW_NAME_GROWTH + 1U); /* plus one digit for the longer length */
    struct kw_chunk *chunk = kw_chunk_new_try(mapping->worker->pool, capacity);
    if (!chunk) return kw_key_mapping_fail(mapping, "ERR out of memory");
    if (frame->big_count) {
        out->big_offsets = kw_calloc(frame->big_count, sizeof(*out->big_offsets));
        for (unsigned i = 0; i < frame->big_count; i++) out->big_offsets[i] = frame->bigs[i].at;
    }
    struct copy copy = {.from = frame, .to = chunk};
    for (unsigned i = 0; i < keys->count; i++) {
        unsigned at = keys->pos[i];
        copy_name(&copy, mapping->ns, &mapping->worker->argv[at], &frame->parse->args[at]);
    }
    copy_upto(&copy, frame->len);
    KW_ASSERT(chunk->len <= capacity);
    out->chunk = chunk;
    out->frame.base = chunk->data;
    out->frame.chunk = chunk;
    out->frame.off = 0;
    out->frame.len = chunk->len;
    return true;
}

KW_INLINE int kw_key_mapping_map_single(struct kw_session *session, struct kw_arg *frame) {
    struct kw_worker *worker = session->worker;
    const struct kw_namespace *ns = kw_namespace_get(session->pipeline.ns);
    struct kw_arg *key = &worker->argv[1];
    if (ns->families)
        return kw_families_may_match(ns->families, key->data, key->len) ? -1 : (int)kw_slot_of_key(key->data, key->len);
    if (frame->len + KW_NAME_GROWTH + 1 > sizeof(worker->keyspace.renamed)) return -1;
    /* The tag is a prefix, so the key is copied together with the arguments after it. */
    char *start = worker->keyspace.renamed;
    size_t head = (size_t)(worker->argv[0].data - frame->data) + worker->argv[0].len + 2;
    size_t rest = frame->len - (size_t)(key->data - frame->data), len = ns->tag_len + key->len;
    memcpy(start, frame->data, head);
    char *stored = start + head + kw_str_format_resp_header(start + head, '$', len);
    kw_namespace_store(ns, key->data, rest, stored);
    *key = (struct kw_arg){stored, len};
    *frame = (struct kw_arg){start, (size_t)(stored - start) + ns->tag_len + rest};
    return (int)(ns->spread ? kw_slot_of_key(stored, len) : ns->slot);
}

/* Durability and trimming rules need the complete command, so they prevent streaming. */
static bool family_may_stream(const struct kw_families *families, const struct kw_arg *key) {
    int family;
    if (kw_families_find(families, key->data, key->len, &family) > KW_FAMILY_TAGGED) return false;
    const struct kw_family_rules *rules = family < 0 ? NULL : kw_families_rules(families, (size_t)family);
    return !rules || (kw_durability_inherits(rules->durable) && !rules->stream_maxlen);
}

static bool may_stream(const struct kw_namespace *ns, const struct kw_arg *argv, const struct kw_key_positions *keys) {
    for (unsigned i = 0; i < keys->count; i++) {
        const struct kw_arg *key = &argv[keys->pos[i]];
        if (!key->data || key->len + KW_NAME_GROWTH >= KW_REF_MIN) return false;
        if (ns->families && !family_may_stream(ns->families, key)) return false;
    }
    return keys->count > 0;
}

/* Replaces the partial-frame buffer with a copy that has stored names, and adjusts the parser's offsets. */
static bool rename_partial(struct kw_session *session, struct kw_intake *intake, const struct kw_key_positions *keys) {
    struct kw_request_parser *parse = &intake->parse;
    struct kw_chunk *old = intake->partial;
    struct kw_frame_source from = {
        .parse = parse, .base = old->data, .len = old->len, .bigs = intake->bigs, .big_count = intake->big_count};
    struct copy copy = {.from = &from};
    copy.to = kw_chunk_new_try(session->worker->pool, old->cap + keys->count * (KW_NAME_GROWTH + 1U));
    if (!copy.to) return false;
    unsigned next = 0;
    for (uint32_t i = 0; i < parse->argc_seen; i++) {
        struct kw_request_arg before = parse->args[i];
        if (next < keys->count && keys->pos[next] == i) {
            struct kw_arg name = session->worker->argv[i];
            copy_name(&copy, kw_namespace_get(session->pipeline.ns), &name, &before);
            parse->args[i] = (struct kw_request_arg){.off = (size_t)(name.data - copy.to->data), .len = name.len};
            next++;
        } else {
            parse->args[i].off += copy.to->len - copy.done;
        }
    }
    copy_upto(&copy, old->len);
    parse->pos += copy.to->len - old->len;
    parse->scanned = 0;
    intake->partial = copy.to;
    kw_chunk_unref(old);
    return true;
}

bool kw_key_mapping_map_streamed(struct kw_session *session, const struct kw_command *cmd, struct kw_intake *intake) {
    const struct kw_arg *argv = session->worker->argv;
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    bool ok = kw_name_rule(cmd) == KW_NAMES_KEYS &&
              kw_command_keys_early(cmd, argv, intake->parse.argc, intake->parse.argc_seen, &keys) > 0 &&
              may_stream(kw_namespace_get(session->pipeline.ns), argv, &keys) && rename_partial(session, intake, &keys);
    kw_command_keys_deinit(&keys);
    return ok;
}

/* ---- Re-encoding a command */

bool kw_key_mapping_fail(struct kw_key_mapping *mapping, const char *text) {
    kw_str_resp_error(mapping->error, "%s", text);
    return false;
}

/* A large argument may not be contiguous. */
void kw_key_mapping_put_arg(const struct kw_key_mapping *mapping, size_t at, struct kw_str *text) {
    const struct kw_arg *arg = &mapping->argv[at];
    if (arg->data) {
        kw_str_resp_bulk(text, arg->data, arg->len);
        return;
    }
    unsigned nth = 0;
    for (size_t i = 0; i < at; i++) nth += mapping->frame->parse->args[i].big;
    kw_str_printf(text, "$%zu\r\n", arg->len);
    kw_outq_append_to(&mapping->frame->bigs[nth].data, 0, text);
    kw_str_append(text, "\r\n", 2);
}

void kw_key_mapping_put_args(const struct kw_key_mapping *mapping, size_t from, struct kw_str *text) {
    for (size_t i = from; i < mapping->argc; i++) kw_key_mapping_put_arg(mapping, i, text);
}

bool kw_key_mapping_try_overwrite(struct kw_key_mapping *mapping, size_t at, struct kw_arg bytes) {
    const struct kw_frame_source *frame = mapping->frame;
    if (frame->parse->is_inline || frame->big_count > 0 || mapping->argv[at].len != bytes.len) return false;
    struct kw_chunk *chunk = kw_chunk_new_try(mapping->worker->pool, frame->len);
    if (!chunk) return false;
    memcpy(chunk->data, frame->base, frame->len);
    memcpy(chunk->data + frame->parse->args[at].off, bytes.data, bytes.len);
    chunk->len = frame->len;
    for (size_t i = 0; i < mapping->argc; i++) mapping->worker->argv[i].data = chunk->data + frame->parse->args[i].off;

    struct kw_mapped_command *out = mapping->out;
    out->cmd = mapping->cmd;
    out->argc = mapping->argc;
    out->chunk = chunk;
    out->frame = (struct kw_frame_source){frame->parse, chunk->data, chunk, .len = chunk->len};
    return true;
}

bool kw_key_mapping_replace(struct kw_key_mapping *mapping, const struct kw_command *cmd, struct kw_str *text) {
    struct kw_mapped_command *out = mapping->out;
    struct kw_worker *worker = mapping->worker;
    struct kw_chunk *chunk = kw_chunk_new_try(worker->pool, text->len);
    bool ok = chunk != NULL;
    if (ok) {
        memcpy(chunk->data, text->data, text->len);
        chunk->len = text->len;
        kw_request_parser_init(&out->parse);
        out->chunk = chunk;
        ok = kw_request_parser_feed(&out->parse, &kw_request_unlimited, chunk->data, chunk->len) ==
                 KW_REQUEST_COMPLETE &&
             kw_worker_argv_reserve(worker, out->parse.argc);
    }
    kw_str_deinit(text);
    if (!ok) return kw_key_mapping_fail(mapping, "ERR out of memory");
    for (uint32_t i = 0; i < out->parse.argc; i++) {
        worker->argv[i] = (struct kw_arg){chunk->data + out->parse.args[i].off, out->parse.args[i].len};
    }
    out->cmd = cmd;
    out->argc = out->parse.argc;
    out->frame = (struct kw_frame_source){
        .parse = &out->parse,
        .base = chunk->data,
        .chunk = chunk,
        .len = chunk->len,
        .original_cmd = cmd == mapping->cmd ? NULL : mapping->cmd,
    };
    return true;
}

static bool rewrite_keys(struct kw_key_mapping *mapping, const struct kw_key_positions *keys) {
    struct kw_str text = {0};
    unsigned next = 0;
    kw_str_resp_array(&text, mapping->argc);
    for (size_t i = 0; i < mapping->argc; i++) {
        if (next < keys->count && keys->pos[next] == i) {
            kw_namespace_append_bulk(mapping->ns, &mapping->argv[i], &text);
            next++;
        } else {
            kw_key_mapping_put_arg(mapping, i, &text);
        }
    }
    return kw_key_mapping_replace(mapping, mapping->cmd, &text);
}

static bool has_large_key(const struct kw_key_mapping *mapping, const struct kw_key_positions *keys) {
    for (unsigned i = 0; i < keys->count; i++) {
        if (mapping->frame->parse->args[keys->pos[i]].big) return true;
    }
    return false;
}

/* A command without keys is invalid. It is forwarded so that the node reports the error. */
bool kw_key_mapping_map_declared(struct kw_key_mapping *mapping) {
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    bool ok = true;
    if (kw_command_keys(mapping->cmd, mapping->argv, mapping->argc, &keys) > 0) {
        bool reencode =
            mapping->frame->parse->is_inline || (mapping->frame->big_count && has_large_key(mapping, &keys));
        ok = reencode ? rewrite_keys(mapping, &keys) : rename_keys(mapping, &keys);
    }
    kw_command_keys_deinit(&keys);
    return ok;
}

/* ---- Arguments that specify a database or a key prefix */

/* Maps COPY source destination [DB number] [REPLACE]. Drops a DB option that specifies the current database. */
static bool map_copy(struct kw_key_mapping *mapping) {
    size_t db = 0, options = 0;
    long long database;
    for (size_t i = 3; i + 1 < mapping->argc; i++) {
        if (!kw_arg_is(&mapping->argv[i], "db")) continue;
        db = i++;
        options++;
    }
    if (!db || !kw_arg_int(&mapping->argv[db + 1], &database)) return kw_key_mapping_map_declared(mapping);
    if (database != (long long)mapping->ns->database) {
        return kw_key_mapping_fail(mapping, "ERR COPY to another database is not supported through Keyway with FENCED");
    }
    struct kw_str text = {0};
    kw_str_resp_array(&text, mapping->argc - 2 * options);
    kw_key_mapping_put_arg(mapping, 0, &text);
    for (size_t i = 1; i < 3; i++) kw_namespace_append_bulk(mapping->ns, &mapping->argv[i], &text);
    for (size_t i = 3; i < mapping->argc; i++) {
        if (i <= db && kw_arg_is(&mapping->argv[i], "db")) {
            i++;
        } else {
            kw_key_mapping_put_arg(mapping, i, &text);
        }
    }
    return kw_key_mapping_replace(mapping, mapping->cmd, &text);
}

/* Maps the prefixes of CLIENT TRACKING. Without a prefix, the client is notified for all databases, as in Redis. */
static bool map_prefixes(struct kw_key_mapping *mapping) {
    if (mapping->session->transaction) return true; /* it is mapped when EXEC runs it */
    struct kw_str text = {0};
    kw_str_resp_array(&text, mapping->argc);
    for (size_t i = 0; i < mapping->argc; i++) {
        kw_key_mapping_put_arg(mapping, i, &text);
        if (i < 3 || i + 1 == mapping->argc) continue;
        if (kw_arg_is(&mapping->argv[i], "redirect")) {
            kw_key_mapping_put_arg(mapping, ++i, &text);
        } else if (kw_arg_is(&mapping->argv[i], "prefix")) {
            kw_namespace_append_bulk(mapping->ns, &mapping->argv[++i], &text);
        }
    }
    return kw_key_mapping_replace(mapping, mapping->cmd, &text);
}

/* ---- Commands that become database scripts */

static bool rewrite_as_script(struct kw_key_mapping *mapping, const char *script, const struct kw_key_positions *keys,
                              bool reads) {
    KW_ASSERT(script);
    struct kw_str text = {0};
    const char *name = reads ? "eval_ro" : "eval";
    bool single_slot = kw_namespace_is_single_slot(mapping->ns);
    unsigned key_count = keys ? keys->count : 0;
    kw_resp_command_start(&text, key_count + single_slot + mapping->argc, "%s %s %u", name, script,
                          key_count + single_slot);
    for (unsigned i = 0; i < key_count; i++) kw_namespace_append_bulk(mapping->ns, &mapping->argv[keys->pos[i]], &text);
    if (single_slot) kw_str_resp_bulk(&text, mapping->ns->tag, mapping->ns->tag_len);
    kw_key_mapping_put_args(mapping, 0, &text);
    return kw_key_mapping_replace(mapping, kw_command_lookup(name, strlen(name)), &text);
}

static bool map_sort(struct kw_key_mapping *mapping) {
    if (!kw_command_has_sort_patterns(mapping->cmd, mapping->argv, mapping->argc) ||
        kw_families_effect(mapping->ns->families) != KW_EFFECT_ANY)
        return kw_key_mapping_map_declared(mapping);
    /* The later check sees only the script that replaces the command. */
    if (kw_reserved_keys_reject_unplanned(mapping->session, mapping->cmd, mapping->argv, mapping->argc, mapping->error))
        return false;
    struct kw_str script = {0};
    kw_keyspace_preamble_append_sort(mapping->ns, &script);
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    bool ok = kw_command_keys(mapping->cmd, mapping->argv, mapping->argc, &keys) > 0
                  ? rewrite_as_script(mapping, script.data, &keys, !(mapping->cmd->flags & KW_CMD_WRITE))
                  : kw_key_mapping_fail(mapping, "ERR syntax error");
    kw_command_keys_deinit(&keys);
    kw_str_deinit(&script);
    return ok;
}

/* Inside MULTI, FLUSHDB of a database in one slot is part of the atomic step. */
static bool map_queued_flush(struct kw_key_mapping *mapping) {
    if (!kw_namespace_is_single_slot(mapping->ns) || !kw_db_script_flush_is_valid(mapping->argv, mapping->argc))
        return true;
    kw_flush_event_report_or_queue(mapping->session, KW_FLUSH_DATABASE);
    return rewrite_as_script(mapping, kw_db_script_find(mapping->cmd), NULL, false);
}

/* ---- Dispatch */

static bool reject(struct kw_key_mapping *mapping) {
    if (mapping->cmd->serving->how == KW_SERVE_REJECTED) return true; /* the planner reports the error */
    kw_str_resp_error(mapping->error, "ERR '%s' is not supported through Keyway in databases 1 to 15",
                      mapping->cmd->name);
    return false;
}

bool kw_key_mapping_map_by_rule(struct kw_key_mapping *mapping) {
    if (mapping->session->transaction && strcmp(mapping->cmd->name, "flushdb") == 0) return map_queued_flush(mapping);
    switch (kw_name_rule(mapping->cmd)) {
    case KW_NAMES_NONE:
    case KW_NAMES_TRANSACTION:
    case KW_NAMES_SELECT:
    case KW_NAMES_FENCED: return true;
    case KW_NAMES_KEYS:
    case KW_NAMES_FIRST:
    case KW_NAMES_STREAMS: return kw_key_mapping_map_declared(mapping);
    case KW_NAMES_SCRIPT:
    case KW_NAMES_FUNCTION: return kw_features.map_script(mapping);
    case KW_NAMES_PREFIXES: return map_prefixes(mapping);
    case KW_NAMES_SORT: return map_sort(mapping);
    case KW_NAMES_COPY: return map_copy(mapping);
    case KW_NAMES_DATABASE:
        /* A distributed database needs no script: like database 0, it is queried on every shard. */
        return mapping->ns->spread || rewrite_as_script(mapping, kw_db_script_find(mapping->cmd), NULL, true);
    default: return reject(mapping);
    }
}

bool kw_key_mapping_begin(struct kw_call *call, struct kw_mapped_command *out, struct kw_str *error) {
    struct kw_key_mapping mapping = {
        .call = call,
        .session = call->session,
        .worker = call->session->worker,
        .ns = kw_namespace_get(call->session->pipeline.ns),
        .cmd = call->cmd,
        .argv = call->session->worker->argv,
        .argc = call->argc,
        .frame = call->frame,
        .out = out,
        .error = error,
    };
    *out = (struct kw_mapped_command){.cmd = call->cmd, .argc = call->argc, .frame = *call->frame};
    /* The command that FENCED wraps is mapped after it has been unwrapped. */
    bool has_families = mapping.ns->families && kw_name_rule(call->cmd) != KW_NAMES_FENCED;
    if (has_families ? kw_features.map_family(&mapping) : kw_key_mapping_map_by_rule(&mapping)) return true;
    kw_key_mapping_end(out);
    return false;
}

void kw_key_mapping_end(struct kw_mapped_command *mapped) {
    for (unsigned i = 0; mapped->big_offsets && i < mapped->frame.big_count; i++) {
        mapped->frame.bigs[i].at = mapped->big_offsets[i];
    }
    if (mapped->big_offsets) kw_free(mapped->big_offsets);
    if (mapped->parse.args) kw_request_parser_deinit(&mapped->parse);
    if (mapped->chunk) kw_chunk_unref(mapped->chunk);
}
