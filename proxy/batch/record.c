/* A record has the members' frames as they are. Small ones are copied, and large ones are sent by reference. */
#include "proxy/batch/record.h"

#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/digest.h"
#include "base/error.h"
#include "base/resp/command.h"
#include "base/resp/request_parser.h"
#include "cluster/discovery/size_limits.h"
#include "lua/client_scripts/function_runner.h"
#include "lua/registry/script_registry.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

enum { BUFFER_BYTES = 64 * 1024 };

/* ---- Entries */

/* Returns the slot of a command's keys, or -1 if a batch cannot run it. */
static int slot_of_command(const struct kw_arg *argv, size_t argc) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    if (!cmd || !cmd->is_batchable || (size_t)cmd->first_key >= argc) return -1;
    size_t last = cmd->last_key < 0 ? argc - (size_t)-cmd->last_key : (size_t)cmd->last_key;
    unsigned slot = kw_slot_of_key(argv[cmd->first_key].data, argv[cmd->first_key].len);
    for (size_t at = (size_t)cmd->first_key + (size_t)cmd->key_step; at <= last && at < argc;
         at += (size_t)cmd->key_step) {
        if (kw_slot_of_key(argv[at].data, argv[at].len) != slot) return -1;
    }
    return (int)slot;
}

bool kw_batch_record_accepts(struct kw_arg frames) {
    struct kw_arg *argv = NULL;
    (void)kw_request_parser_next_argv(&frames, &argv);
    bool is_accepted = frames.len > 0;
    while (is_accepted && frames.len > 0) {
        size_t argc = kw_request_parser_next_argv(&frames, &argv);
        is_accepted = argc > 0 && slot_of_command(argv, argc) >= 0;
    }
    kw_free(argv);
    return is_accepted;
}

static KW_INLINE void add_entry(struct kw_batch *batch, struct kw_batch_entry entry) {
    entry.member = (uint32_t)kw_batch_member_count(batch);
    batch->bytes += entry.len;
    kw_str_append(&batch->entries, &entry, sizeof(entry));
}

static void add_transaction(struct kw_batch *batch, const struct kw_request *req, uint8_t flags) {
    const struct kw_arg frames = kw_frame_chunk(&req->frame);
    struct kw_arg rest = frames, *argv = NULL;
    (void)kw_request_parser_next_argv(&rest, &argv);
    for (size_t i = 0; i < kw_batch_record_count_entries(req); i++, flags |= KW_ENTRY_JOINED) {
        size_t offset = frames.len - rest.len, argc = kw_request_parser_next_argv(&rest, &argv);
        int slot = req->order.txn ? slot_of_command(argv, argc) : req->plan.slot;
        KW_ASSERT(argc > 0 && slot >= 0);
        add_entry(batch,
                  (struct kw_batch_entry){
                      .slot = (uint16_t)slot, .flags = flags, .offset = offset, .len = frames.len - rest.len - offset});
    }
    kw_free(argv);
}

/* A sliding window that stores TIME would count two calls at the same time as one. */
static bool needs_new_time(struct kw_batch *batch, const struct kw_request *req) {
    if (!(req->plan.flags & KW_REQF_READS_TIME) || !kw_dialect_has(KW_DIALECT_FREEZES_TIME)) return false;
    if (!batch->timed_slots) batch->timed_slots = kw_calloc(KW_SLOT_COUNT / 64, sizeof(*batch->timed_slots));
    uint64_t *word = &batch->timed_slots[req->plan.slot / 64], bit = 1ULL << req->plan.slot % 64;
    bool is_repeated = *word & bit;
    *word |= bit;
    return is_repeated;
}

KW_INLINE void kw_batch_record_add(struct kw_batch *batch, struct kw_request *req, bool is_joined) {
    KW_ASSERT(!batch->is_started);
    const struct kw_batch_member member = {.req = req,
                                           .first_entry = (uint32_t)kw_batch_entry_count(batch),
                                           .entry_count = (uint32_t)kw_batch_record_count_entries(req),
                                           .pending = (uint32_t)kw_batch_record_count_entries(req)};
    uint8_t flags = is_joined ? KW_ENTRY_JOINED : 0;
    if (req->plan.flags & KW_REQF_RESP3) flags |= KW_ENTRY_RESP3;
    if (KW_UNLIKELY(req->plan.flags & KW_REQF_SCRIPT)) {
        batch->has_scripts = true;
        if (req->plan.flags & KW_REQF_WHOLE_TAG) flags |= KW_ENTRY_WHOLE_TAG;
        if (needs_new_time(batch, req)) flags |= KW_ENTRY_NEW_TIME;
    }
    if (req->plan.skipped_replies) {
        add_transaction(batch, req, flags);
    } else {
        add_entry(batch, (struct kw_batch_entry){
                             .slot = (uint16_t)req->plan.slot, .flags = flags, .len = kw_frame_bytes(&req->frame)});
    }
    batch->has_writes |= !kw_request_is_read(req) || req->plan.flags & KW_REQF_SCRIPT;
    kw_str_append(&batch->members, &member, sizeof(member));
    batch->remaining++;
}

/* ---- Guests */

void kw_batch_record_pack(struct kw_batch *batch, struct kw_batch_guest *guest) {
    batch->is_away = true;
    (void)kw_batch_start(batch, 1);
    batch->by_part = kw_calloc(kw_batch_entry_count(batch), sizeof(*batch->by_part));
    for (size_t i = 0; i < kw_batch_entry_count(batch); i++) {
        struct kw_batch_entry entry = *kw_batch_entry_at(batch, i);
        const struct kw_batch_member *member = kw_batch_member_at(batch, entry.member);
        if (!member->req) continue;
        size_t start = guest->commands.len;
        if (member->req->plan.skipped_replies)
            kw_str_append(&guest->commands, kw_frame_chunk(&member->req->frame).data + entry.offset, entry.len);
        else
            kw_frame_append_to(&member->req->frame, &guest->commands);
        entry.offset = start;
        kw_str_append(&guest->entries, &entry, sizeof(entry));
        batch->by_part[batch->parts[0].count++] = (uint32_t)i;
    }
}

void kw_batch_record_add_guest(struct kw_batch *batch, struct kw_batch_guest *guest) {
    KW_ASSERT(!batch->is_started && guest->entries.len > 0);
    const struct kw_batch_entry *entries = (const struct kw_batch_entry *)guest->entries.data;
    uint32_t count = (uint32_t)(guest->entries.len / sizeof(*entries));
    const struct kw_batch_member member = {
        .guest = guest, .first_entry = (uint32_t)kw_batch_entry_count(batch), .entry_count = count, .pending = count};
    for (uint32_t i = 0; i < count; i++) add_entry(batch, entries[i]);
    kw_str_append(&batch->members, &member, sizeof(member));
    batch->has_writes |= guest->has_writes;
    batch->has_guests = true;
    batch->remaining++;
}

/* ---- Parts */

/* The first entry of a command on each shard follows another command there. */
static void mark_boundaries(const struct kw_batch *batch, const uint32_t *part_of_node, size_t part_count) {
    const uint16_t *owners = batch->scheduler->worker->routes.owner;
    size_t *last_command = kw_calloc(part_count, sizeof(*last_command)), command = 0;
    for (size_t i = 0; i < kw_batch_entry_count(batch); i++) {
        struct kw_batch_entry *entry = kw_batch_entry_at(batch, i);
        if (!kw_batch_has_member(batch, entry->member)) continue;
        size_t index = part_of_node[owners[entry->slot]] - 1;
        struct kw_batch_part *part = &batch->parts[index];
        command += !(entry->flags & KW_ENTRY_JOINED);
        if (last_command[index] != command) entry->flags &= (uint8_t)~KW_ENTRY_JOINED;
        last_command[index] = command;
        if (part->count == 0) batch->coordinator.parts[index].slot = entry->slot;
        batch->by_part[part->first + part->count++] = (uint32_t)i;
        part->bytes += 1 + entry->len;
    }
    kw_free(last_command);
}

size_t kw_batch_record_divide(struct kw_batch *batch) {
    KW_ASSERT(batch->remaining > 0);
    const struct kw_routes *routes = &batch->scheduler->worker->routes;
    uint32_t *by_node = kw_calloc(routes->node_table_size, sizeof(*by_node));
    size_t part_count = 0, entry_count = 0;
    for (size_t i = 0; i < kw_batch_entry_count(batch); i++) {
        const struct kw_batch_entry *entry = kw_batch_entry_at(batch, i);
        if (kw_batch_has_member(batch, entry->member)) part_count += by_node[routes->owner[entry->slot]]++ == 0;
    }
    (void)kw_batch_start(batch, part_count);
    /* Each node's number of entries becomes the position of its part, from 1. */
    for (uint32_t node = 0, index = 0; node < routes->node_table_size; node++) {
        if (by_node[node] == 0) continue;
        batch->parts[index].first = (uint32_t)entry_count;
        entry_count += by_node[node];
        by_node[node] = ++index;
    }
    batch->by_part = kw_calloc(kw_batch_entry_count(batch), sizeof(*batch->by_part));
    mark_boundaries(batch, by_node, part_count);
    kw_free(by_node);
    return part_count;
}

/* ---- Writing */

/* A node closes the connection of an argument that is too long, so a large record travels in several. */
struct writer {
    struct kw_link *link;
    struct kw_str *buffer;
    size_t left, piece_left, piece_max; /* bytes */
    int err;
};

static void flush(struct writer *writer) {
    if (!writer->err && writer->buffer->len > 0)
        writer->err = kw_link_send_untracked(writer->link, writer->buffer->data, writer->buffer->len);
    kw_str_clear(writer->buffer);
}

static void start_piece(struct writer *writer) {
    char header[KW_RESP_HEADER_MAX];
    writer->piece_left = MIN(writer->left, writer->piece_max);
    kw_str_append(writer->buffer, "\r\n", 2); /* ends the previous argument */
    kw_str_append(writer->buffer, header, kw_str_format_resp_header(header, '$', writer->piece_left));
}

/* `chunk` is NULL unless it has the bytes. */
static KW_INLINE void put(struct writer *writer, const char *bytes, size_t len, struct kw_chunk *chunk) {
    KW_ASSERT(len <= writer->left);
    while (len > 0) {
        if (writer->piece_left == 0) start_piece(writer);
        size_t taken = MIN(len, writer->piece_left);
        if (KW_LIKELY(taken < KW_REF_MIN) || !chunk) {
            kw_str_append(writer->buffer, bytes, taken);
        } else {
            flush(writer);
            if (!writer->err)
                writer->err = kw_link_send_bytes(writer->link, chunk, (size_t)(bytes - chunk->data), taken);
        }
        bytes += taken;
        len -= taken;
        writer->left -= taken;
        writer->piece_left -= taken;
    }
}

static KW_INLINE void put_entry(struct writer *writer, const struct kw_batch_entry *entry,
                                const struct kw_batch_member *member) {
    put(writer, (const char *)&entry->flags, 1, NULL);
    if (member->guest) {
        put(writer, member->guest->commands.data + entry->offset, entry->len, NULL);
        return;
    }
    const struct kw_frame *frame = &member->req->frame;
    if (frame->chunk)
        put(writer, kw_frame_chunk(frame).data + entry->offset, entry->len - frame->rest.bytes, frame->chunk);
    for (const struct kw_seg *seg = frame->rest.head; seg; seg = seg->next)
        put(writer, seg->chunk->data + seg->off, seg->len, seg->chunk);
    if (writer->buffer->len >= BUFFER_BYTES) flush(writer);
}

static bool has_digest(const struct kw_str *digests, struct kw_arg digest) {
    for (size_t at = 0; at < digests->len; at += KW_SHA1_HEX) {
        if (memcmp(digests->data + at, digest.data, KW_SHA1_HEX) == 0) return true;
    }
    return false;
}

/* The runner counts as a source too, under a digest that no text has. */
static void append_library(struct kw_worker *worker, const struct kw_request *req, struct kw_str *digests,
                           struct kw_str *out) {
    static const char runner[KW_SHA1_HEX] = "runner";
    struct kw_arg digest = kw_function_runner_digest(kw_frame_chunk(&req->frame)), code = kw_function_runner_code();
    if (has_digest(digests, digest)) return;
    if (!has_digest(digests, (struct kw_arg){runner, KW_SHA1_HEX})) {
        kw_str_append(digests, runner, KW_SHA1_HEX);
        kw_str_append(out, &(uint8_t){KW_ENTRY_SOURCE}, 1);
        kw_resp_command(out, "FUNCTION LOAD %.*s", KW_ARG(code));
    }
    kw_str_append(digests, digest.data, digest.len);
    struct kw_str load = {0};
    if (kw_function_runner_append_load(worker->scripts.cache, digest, &load)) {
        kw_str_append(out, &(uint8_t){KW_ENTRY_SOURCE}, 1);
        kw_str_append(out, load.data, load.len);
    }
    kw_str_deinit(&load);
}

/* A promoted replica may have to apply the part, and does not have the scripts of its primary. */
static void append_sources(const struct kw_batch *batch, const struct kw_batch_part *part, struct kw_str *out) {
    struct kw_script_registry *registry = batch->scheduler->worker->server->scripts;
    struct kw_str digests = {0}, text = {0};
    for (size_t i = 0; i < part->count; i++) {
        const struct kw_request *req = kw_batch_member_at(batch, kw_batch_part_entry(batch, part, i)->member)->req;
        if (req && req->plan.flags & KW_REQF_FCALL) append_library(batch->scheduler->worker, req, &digests, out);
        struct kw_arg digest = req && req->plan.flags & KW_REQF_EVALSHA ? kw_request_arg(req, 1) : (struct kw_arg){0};
        if (digest.len != KW_SHA1_HEX || has_digest(&digests, digest)) continue;
        kw_str_append(&digests, digest.data, digest.len);
        kw_str_clear(&text);
        if (!kw_script_registry_find(registry, digest.data, digest.len, req->plan.script_sequence, &text)) continue;
        kw_str_append(out, &(uint8_t){KW_ENTRY_SOURCE}, 1);
        kw_resp_command(out, "SCRIPT LOAD %.*s", KW_ARG(text));
    }
    kw_str_deinit(&digests);
    kw_str_deinit(&text);
}

static void append_header(const struct kw_batch *batch, const struct kw_batch_part *part, struct kw_str *out) {
    const struct kw_batch_coordinator *coordinator = &batch->coordinator;
    const uint64_t fields[KW_RECORD_FIELDS] = {
        [KW_RECORD_FORMAT] = KW_BATCH_FORMAT,
        [KW_RECORD_TIMESTAMP] = batch->id.timestamp_us,
        [KW_RECORD_ORIGIN] = batch->id.origin,
        [KW_RECORD_FLAGS] = coordinator->flags,
        [KW_RECORD_REPLICAS] = batch->replicas,
        [KW_RECORD_PATIENCE_MS] = coordinator->patience_us / 1000,
        [KW_RECORD_SINCE_MS] = batch->since_ms,
        [KW_RECORD_RESERVE_MS] = batch->reserve_ms,
        [KW_RECORD_SLOT] = coordinator->parts[part - batch->parts].slot,
        [KW_RECORD_PARTICIPANTS] = coordinator->part_count,
    };
    char bytes[sizeof(fields)];
    for (size_t i = 0; i < KW_RECORD_FIELDS; i++) kw_seal_wire_put(bytes, i, fields[i]);
    kw_str_append(out, bytes, sizeof(bytes));
    for (size_t i = 0; i < coordinator->part_count; i++) {
        kw_batch_wire_put32(bytes, coordinator->parts[i].slot);
        kw_str_append(out, bytes, sizeof(uint32_t));
    }
}

int kw_batch_record_write(const struct kw_batch *batch, const struct kw_batch_part *part, struct kw_link *link) {
    struct kw_str start = {0}, buffer = {0};
    append_header(batch, part, &start);
    if (batch->has_scripts) append_sources(batch, part, &start);
    struct writer writer = {
        .link = link, .buffer = &buffer, .left = start.len + part->bytes, .piece_max = kw_size_limits_safe_argument()};
    kw_str_resp_array(&buffer, 1 + (writer.left + writer.piece_max - 1) / writer.piece_max);
    kw_str_append_text(&buffer, batch->has_writes ? "$10\r\nKW.PREPARE" : "$13\r\nKW.PREPARE_RO");
    put(&writer, start.data, start.len, NULL);
    for (size_t i = 0; i < part->count; i++) {
        const struct kw_batch_entry *entry = kw_batch_part_entry(batch, part, i);
        put_entry(&writer, entry, kw_batch_member_at(batch, entry->member));
    }
    flush(&writer);
    KW_ASSERT(writer.left == 0);
    kw_str_deinit(&start);
    kw_str_deinit(&buffer);
    return writer.err;
}
