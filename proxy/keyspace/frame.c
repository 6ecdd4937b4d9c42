/*
 * Copies a command's RESP frame and replaces its key names with the stored ones, without copying large arguments.
 * Implements kw_mapping_rename(), kw_map_single_key() and kw_map_streamed_command().
 */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/buffer.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "cluster/slot.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/command.h"
#include "proxy/keyspace/mapping.h"
#include "proxy/session/session.h"

struct copy {
    const struct kw_frame_source *from;
    struct kw_chunk *to;
    size_t done; /* bytes of the old frame that have been copied or replaced */
    unsigned big;
};

/* Copies the old frame up to offset `upto`, and adjusts the offsets of the large arguments in that range. */
static void copy_upto(struct copy *copy, size_t upto) {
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
    to->len += kw_resp_header(to->data + to->len, '$', len);
    kw_namespace_store(ns, name->data, name->len, to->data + to->len);
    *name = (struct kw_arg){to->data + to->len, len};
    to->len += len;
    copy->done = parsed->off + parsed->len;
}

bool kw_mapping_rename(struct kw_mapping *mapping, const struct kw_key_positions *keys) {
    const struct kw_frame_source *frame = mapping->frame;
    struct kw_mapped_command *out = mapping->out;
    size_t capacity = frame->len + keys->count * (KW_NAME_GROWTH + 1U); /* plus one digit for the longer length */
    struct kw_chunk *chunk = kw_chunk_new_try(mapping->worker->pool, capacity);
    if (!chunk) return kw_mapping_fail(mapping, "ERR out of memory");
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
    out->chunk = chunk;
    out->frame.base = chunk->data;
    out->frame.chunk = chunk;
    out->frame.off = 0;
    out->frame.len = chunk->len;
    return true;
}

KW_INLINE int kw_map_single_key(struct kw_session *session, struct kw_arg *frame) {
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
    char *stored = start + head + kw_resp_header(start + head, '$', len);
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
    return !rules || (!rules->durable && !rules->stream_maxlen);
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
    struct kw_request_parse *parse = &intake->parse;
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

bool kw_map_streamed_command(struct kw_session *session, const struct kw_command *cmd, struct kw_intake *intake) {
    const struct kw_arg *argv = session->worker->argv;
    struct kw_key_positions keys;
    kw_key_positions_init(&keys);
    bool ok = kw_name_rule(cmd) == KW_NAMES_KEYS &&
              kw_command_keys_early(cmd, argv, intake->parse.argc, intake->parse.argc_seen, &keys) > 0 &&
              may_stream(kw_namespace_get(session->pipeline.ns), argv, &keys) && rename_partial(session, intake, &keys);
    kw_key_positions_deinit(&keys);
    return ok;
}
