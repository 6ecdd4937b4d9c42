/*
 * The same command with longer names: its bytes are copied, and the names in them replaced. See mapping.h, and
 * kw_named_stream() in command.h.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/buffer.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/command.h"
#include "proxy/keyspace/mapping.h"
#include "proxy/session/session.h"

struct copy {
    const struct kw_frame_source *from;
    struct kw_chunk *to;
    size_t done; /* bytes of the old frame that are copied, or replaced */
    unsigned big;
};

/* Copies what is left before `upto`, with the places of large arguments there. */
static void copy_upto(struct copy *copy, size_t upto) {
    for (; copy->big < copy->from->big_count && copy->from->bigs[copy->big].at <= upto; copy->big++) {
        copy->from->bigs[copy->big].at += copy->to->len - copy->done;
    }
    memcpy(copy->to->data + copy->to->len, copy->from->base + copy->done, upto - copy->done);
    copy->to->len += upto - copy->done;
    copy->done = upto;
}

static void copy_name(struct copy *copy, const struct kw_space *space, struct kw_arg *name,
                      const struct kw_request_arg *place) {
    const char *base = copy->from->base;
    size_t header = place->off - 2;
    while (base[header] != '$') header--;
    copy_upto(copy, header);
    struct kw_chunk *to = copy->to;
    size_t len = kw_space_stored_length(space, name->data, name->len);
    to->len += kw_resp_header(to->data + to->len, '$', len);
    kw_space_store(space, name->data, name->len, to->data + to->len);
    *name = (struct kw_arg){to->data + to->len, len};
    to->len += len;
    copy->done = place->off + place->len;
}

bool kw_mapping_rename(struct kw_mapping *mapping, const struct kw_key_positions *keys) {
    const struct kw_frame_source *frame = mapping->frame;
    struct kw_named_command *out = mapping->out;
    size_t room = frame->len + keys->count * (KW_NAME_GROWTH + 1U); /* and a digit for the longer length */
    struct kw_chunk *chunk = kw_chunk_new_try(mapping->worker->pool, room);
    if (!chunk) return kw_mapping_fail(mapping, "ERR out of memory");
    if (frame->big_count) {
        out->big_places = kw_calloc(frame->big_count, sizeof(*out->big_places));
        for (unsigned i = 0; i < frame->big_count; i++) out->big_places[i] = frame->bigs[i].at;
    }
    struct copy copy = {.from = frame, .to = chunk};
    for (unsigned i = 0; i < keys->count; i++) {
        unsigned at = keys->pos[i];
        copy_name(&copy, mapping->space, &mapping->worker->argv[at], &frame->parse->args[at]);
    }
    copy_upto(&copy, frame->len);
    out->chunk = chunk;
    out->frame.base = chunk->data;
    out->frame.chunk = chunk;
    out->frame.off = 0;
    out->frame.len = chunk->len;
    return true;
}

/* Rules for writes are applied to whole commands. */
static bool family_may_stream(const struct kw_families *families, const struct kw_arg *key) {
    int family;
    if (kw_families_find(families, key->data, key->len, &family) > KW_FAMILY_TAGGED) return false;
    const struct kw_family_rules *rules = family < 0 ? NULL : kw_families_rules(families, (size_t)family);
    return !rules || (!rules->durable && !rules->stream_maxlen);
}

static bool may_stream(const struct kw_space *space, const struct kw_arg *argv, const struct kw_key_positions *keys) {
    for (unsigned i = 0; i < keys->count; i++) {
        const struct kw_arg *key = &argv[keys->pos[i]];
        if (!key->data || key->len + KW_NAME_GROWTH >= KW_REF_MIN) return false;
        if (space->families && !family_may_stream(space->families, key)) return false;
    }
    return keys->count > 0;
}

/* Copies the carry with longer names. What the parser remembers of it is moved with the bytes. */
static bool rename_carry(struct kw_session *session, struct kw_intake *intake, const struct kw_key_positions *keys) {
    struct kw_request_parse *parse = &intake->parse;
    struct kw_chunk *old = intake->carry;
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
            copy_name(&copy, kw_space_of(session->pipeline.space), &name, &before);
            parse->args[i] = (struct kw_request_arg){.off = (size_t)(name.data - copy.to->data), .len = name.len};
            next++;
        } else {
            parse->args[i].off += copy.to->len - copy.done;
        }
    }
    copy_upto(&copy, old->len);
    parse->pos += copy.to->len - old->len;
    parse->scanned = 0;
    intake->carry = copy.to;
    kw_chunk_unref(old);
    return true;
}

bool kw_named_stream(struct kw_session *session, const struct kw_command *cmd, struct kw_intake *intake) {
    const struct kw_arg *argv = session->worker->argv;
    struct kw_key_positions keys;
    kw_key_positions_init(&keys);
    bool ok = kw_name_rule(cmd) == KW_NAMES_KEYS &&
              kw_command_keys_early(cmd, argv, intake->parse.argc, intake->parse.argc_seen, &keys) > 0 &&
              may_stream(kw_space_of(session->pipeline.space), argv, &keys) && rename_carry(session, intake, &keys);
    kw_key_positions_deinit(&keys);
    return ok;
}
