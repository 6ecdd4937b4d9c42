/*
 * Finds the timeout argument of a blocking command, and rewrites the frame so that a retry behaves like the original.
 */
#include "proxy/request/blocking/blocking.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/digest.h"
#include "base/hash.h"
#include "base/resp/command.h"
#include "proxy/core/client_command.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/loss.h"
#include "proxy/upstream/link.h"

/* Timeouts above about 1,000 years count as infinite. */
static const double MAX_TIMEOUT_US = 3e16;

/* Returns the index of the argument after BLOCK, or 0. Group, consumer and stream names may look like options. */
static size_t find_block_arg(const struct kw_arg *argv, size_t argc) {
    for (size_t i = 1; i + 1 < argc; i++) {
        const struct kw_arg *arg = &argv[i];
        if (kw_arg_is(arg, "block")) return i + 1;
        if (kw_arg_is(arg, "streams")) return 0;
        if (kw_arg_is(arg, "group")) i += 2;
        if (kw_arg_is(arg, "count")) i++;
    }
    return 0;
}

/* Returns the index of the timeout argument, or 0. */
static size_t find_timeout(const struct kw_request *req, const struct kw_arg *argv, size_t argc) {
    switch (req->plan.cmd->serving->timeout) {
    case KW_TIMEOUT_LAST: return argc - 1;
    case KW_TIMEOUT_FIRST: return 1;
    case KW_TIMEOUT_AFTER_BLOCK: return find_block_arg(argv, argc);
    default: return 0;
    }
}

/* Formats the remaining time. Never writes 0, which means forever. */
static void format_remaining(char *out, size_t size, bool in_ms, uint64_t left_us) {
    if (in_ms) {
        snprintf(out, size, "%llu", left_us > 1000 ? (unsigned long long)left_us / 1000 : 1);
    } else {
        snprintf(out, size, "%.3f", left_us > 1000 ? (double)left_us / 1e6 : 0.001);
    }
}

/* Returns the deadline of a timeout that starts now. The node rejects invalid numbers. */
static uint64_t parse_deadline(const char *text, bool in_ms, uint64_t now_us) {
    double us = strtod(text, NULL) * (in_ms ? 1e3 : 1e6);
    return us > 0 && us < MAX_TIMEOUT_US ? now_us + (uint64_t)us : UINT64_MAX;
}

void kw_blocking_replace_arg(struct kw_worker *worker, struct kw_request *req, size_t at, struct kw_arg value) {
    struct kw_str frame = {0};
    struct kw_arg *argv;
    size_t argc = kw_request_args(req, &argv);
    if (at < argc) {
        argv[at] = value;
        kw_client_command_replace_arg(worker, req, at, value); /* renaming keys moves no argument */
    }
    kw_resp_command_argv(&frame, argv, argc);
    struct kw_chunk *old = req->frame.chunk;
    if (argc && kw_request_copy_frame(worker, req, frame.data, frame.len) == 0) kw_chunk_unref(old);
    kw_str_deinit(&frame);
    kw_free(argv);
}

void kw_blocking_begin(struct kw_worker *worker, struct kw_request *req) {
    char text[40];
    struct kw_arg *argv;
    size_t argc = kw_request_args(req, &argv), at = find_timeout(req, argv, argc);
    bool found = at && at < argc && argv[at].len < sizeof(text);
    bool in_ms = req->plan.cmd->serving->timeout == KW_TIMEOUT_AFTER_BLOCK;
    uint64_t now_us = kw_worker_now_us(worker);
    if (found && req->blocking.until_us == 0) {
        memcpy(text, argv[at].data, argv[at].len);
        text[argv[at].len] = '\0';
        req->blocking.until_us = parse_deadline(text, in_ms, now_us);
    } else if (found && req->blocking.until_us != UINT64_MAX) {
        format_remaining(text, sizeof(text), in_ms,
                         req->blocking.until_us > now_us ? req->blocking.until_us - now_us : 0);
        kw_blocking_replace_arg(worker, req, at, kw_arg_of(text));
    }
    kw_free(argv);
}

bool kw_blocking_can_rewind(const struct kw_request *req) {
    if (!req->plan.cmd || !(req->plan.cmd->flags & KW_CMD_BLOCKING)) return false;
    if (!(req->plan.flags & KW_REQF_UNBOUNDED) && !req->is_async) return false;
    if (kw_order_loss_needs_proof(req)) return false; /* the new command would know nothing of the lost attempt */
    return !req->group && !req->plan.skipped_replies && req->frame.chunk && !req->frame.rest.bytes;
}

void kw_blocking_rewind(struct kw_worker *worker, struct kw_request *req, struct kw_str *command) {
    kw_blocking_begin(worker, req);
    kw_client_command_copy(req, command);
}

void kw_blocking_prepare_retry(struct kw_request *req, uint64_t now_us, uint64_t timeout_us) {
    req->blocking.has_blocked |= now_us - req->attempt.sent_us >= KW_BLOCKED_US;
    /* A command with a short timeout still completes within request-timeout. */
    if (req->blocking.until_us && req->blocking.until_us < req->start_us + timeout_us / 2) return;
    req->start_us += now_us - req->attempt.sent_us;
}

uint64_t kw_blocking_key_filter(const struct kw_request *req) {
    struct kw_request_keys parsed;
    uint64_t filter = 0;
    kw_request_keys_init(&parsed, req);
    for (unsigned i = 0; i < parsed.keys.count; i++) {
        const struct kw_arg *key = &parsed.argv[parsed.keys.pos[i]];
        unsigned hash = 0;
        for (size_t at = 0; at < key->len; at++) hash = hash * 31 + (unsigned char)key->data[at];
        filter |= 1ULL << hash % 64;
    }
    kw_request_keys_deinit(&parsed);
    return filter;
}

/* ---- Commands that wait for the same thing */

static int compare_keys(const void *left, const void *right) {
    const struct kw_arg *a = left, *b = right;
    return a->len != b->len ? (a->len < b->len ? -1 : 1) : memcmp(a->data, b->data, a->len);
}

static bool is_at_least(const struct kw_arg *arg, long long min) {
    long long value;
    return kw_arg_int(arg, &value) && value >= min && value < INT32_MAX;
}

static bool is_valid_timeout(const struct kw_arg *arg) {
    char text[40], *end;
    if (arg->len == 0 || arg->len >= sizeof(text) || !isdigit((unsigned char)arg->data[0])) return false;
    memcpy(text, arg->data, arg->len);
    text[arg->len] = '\0';
    return strtod(text, &end) * 1e6 < MAX_TIMEOUT_US && end == text + arg->len;
}

/* Appends the type that a pop waits for. Returns the number of keys that it waits on, or 0 if it is invalid. */
static size_t describe_pop(const struct kw_request *req, const struct kw_request_keys *parsed, struct kw_str *out) {
    const struct kw_arg *argv = parsed->argv;
    bool is_zset = req->plan.cmd->serving->popped == KW_POPPED_MEMBERS;
    size_t timeout = find_timeout(req, argv, parsed->argc), at = parsed->keys.pos[0] + parsed->keys.count,
           end = timeout;
    if (!timeout || !is_valid_timeout(&argv[timeout])) return 0;
    if (req->plan.cmd->serving->timeout == KW_TIMEOUT_FIRST) {
        bool has_count = parsed->argc == at + 3 && kw_arg_is(&argv[at + 1], "count") && is_at_least(&argv[at + 2], 1);
        end = at + 1;
        if (parsed->argc != end && !has_count) return 0;
    }
    for (; at < end; at++) {
        if (!kw_arg_is(&argv[at], is_zset ? "min" : "left") && !kw_arg_is(&argv[at], is_zset ? "max" : "right"))
            return 0;
    }
    kw_str_resp_simple(out, is_zset ? "zset" : "list");
    return req->plan.cmd->serving->popped == KW_POPPED_NOTHING ? 1 : parsed->keys.count; /* a move has one source */
}

/* Does the same for a stream read, which waits for a group or for entries after its IDs. */
static size_t describe_read(const struct kw_request *req, const struct kw_request_keys *parsed, struct kw_str *out) {
    const struct kw_arg *argv = parsed->argv;
    bool needs_group = !kw_request_is_read(req);
    size_t first = parsed->keys.pos[0], count = parsed->keys.count, at = 1;
    if (parsed->argc != first + 2 * count) return 0;
    while (at + 1 < first) {
        if (needs_group && kw_arg_is(&argv[at], "group")) {
            kw_str_resp_bulk(out, argv[at + 1].data, argv[at + 1].len);
            at += 3;
        } else if (needs_group && kw_arg_is(&argv[at], "noack")) {
            at++;
        } else if ((kw_arg_is(&argv[at], "count") || kw_arg_is(&argv[at], "block")) && is_at_least(&argv[at + 1], 0)) {
            at += 2;
        } else {
            return 0;
        }
    }
    if (at + 1 != first || (needs_group && out->len == 0)) return 0;
    kw_str_resp_simple(out, req->plan.cmd->name);
    for (at = first + count; at < parsed->argc; at++) {
        if (needs_group && !kw_arg_is(&argv[at], ">")) return 0;
        kw_str_resp_bulk(out, argv[at].data, argv[at].len);
    }
    return count;
}

bool kw_blocking_name(const struct kw_request *req, char name[KW_BLOCKING_NAME_LEN]) {
    struct kw_request_keys parsed;
    struct kw_str text = {0};
    char digest[KW_SHA1_HEX + 1];
    bool is_read = req->plan.cmd->serving->timeout == KW_TIMEOUT_AFTER_BLOCK;
    size_t count =
        kw_request_keys_init(&parsed, req) ? (is_read ? describe_read : describe_pop)(req, &parsed, &text) : 0;
    if (count) {
        struct kw_arg *keys = parsed.argv + parsed.keys.pos[0];
        if (!kw_request_is_read(req)) qsort(keys, count, sizeof(*keys), compare_keys);
        kw_resp_command_append_args(&text, keys, count);
        kw_digest_sha1_hex(text.data, text.len, digest);
        memcpy(name, digest, KW_BLOCKING_NAME_LEN);
    }
    kw_request_keys_deinit(&parsed);
    kw_str_deinit(&text);
    return count > 0;
}

size_t kw_blocking_popped_keys(const struct kw_request *req, struct kw_str *out) {
    struct kw_request_keys parsed;
    struct kw_str type = {0};
    if (req->plan.cmd->serving->timeout == KW_TIMEOUT_AFTER_BLOCK) return 0;
    size_t count = kw_request_keys_init(&parsed, req) ? describe_pop(req, &parsed, &type) : 0;
    if (count) kw_resp_command_append_args(out, parsed.argv + parsed.keys.pos[0], count);
    kw_request_keys_deinit(&parsed);
    kw_str_deinit(&type);
    return count;
}

uint64_t kw_blocking_class(const struct kw_request *req, const struct kw_request_keys *parsed, size_t *sources) {
    struct kw_str text = {0};
    bool is_read = req->plan.cmd->serving->timeout == KW_TIMEOUT_AFTER_BLOCK;
    size_t count = (is_read ? describe_read : describe_pop)(req, parsed, &text);
    if (is_read) kw_resp_command_append_args(&text, parsed->argv + parsed->keys.pos[0], count);
    uint64_t class = count ? kw_fnv1a64_bytes(KW_FNV1A64_INIT, text.data, text.len) | 1 : 0;
    kw_str_deinit(&text);
    *sources = count ? count : parsed->keys.count;
    return class;
}

/* ---- The ID `$` */

static bool apply_last_id(struct kw_request *req, size_t id_position, const char *text, size_t len) {
    char head[80], id[48] = "0-0";
    if (text[0] != '*') return false;
    snprintf(head, sizeof(head), "%.*s", (int)(len < sizeof(head) ? len : sizeof(head)), text);
    if (head[1] != '0' && sscanf(head, "*1 *2 $%*u %47[0-9-]", id) != 1) return false;
    kw_blocking_replace_arg(req->pipeline->worker, req, id_position, kw_arg_of(id));
    return true;
}

bool kw_blocking_apply_lookup(struct kw_request *req, const struct kw_request *lookup, const char *text, size_t len) {
    return apply_last_id(req, lookup->internal.number, text, len);
}

void kw_blocking_mark_lookup(struct kw_request *lookup, size_t id_position) {
    KW_ASSERT(lookup->delivery.is_silent && id_position > 0);
    lookup->blocking.id_position = (uint32_t)id_position;
    lookup->delivery.is_buffered = true;
}

void kw_blocking_finish_lookup(const struct kw_request *lookup) {
    struct kw_request *read = lookup->queue_next;
    while (read && read->blocking.id_position) read = read->queue_next;
    /* The XREAD can start first if the reply of a local command has held up this one. */
    if (!read || read->state == KW_REQ_DONE || read->attempt.sent_us || read->pipeline->waiter) return;
    char head[80];
    size_t len = kw_outq_peek(&lookup->reply, head, sizeof(head));
    if (len > 0) (void)apply_last_id(read, lookup->blocking.id_position, head, len);
}

int kw_blocking_send_lookups(struct kw_link *link, const struct kw_request *req, const struct kw_reply_handler *handler,
                             void *context, unsigned *count) {
    if (req->attempt.asking || strcmp(req->plan.cmd->name, "xread") != 0) return 0;
    struct kw_request_keys parsed;
    int err = 0;
    kw_request_keys_init(&parsed, req);
    for (unsigned i = 0; i < parsed.keys.count; i++) {
        uint32_t position = parsed.keys.pos[i] + parsed.keys.count;
        if (position >= parsed.argc || !kw_arg_is(&parsed.argv[position], "$")) continue;
        err = kw_internal_request_send(link, handler, "XREVRANGE %.*s + - COUNT 1",
                                       KW_ARG(parsed.argv[parsed.keys.pos[i]]));
        if (err) break;
        link->tail->internal.number = position;
        link->tail->internal.context = context;
        ++*count;
    }
    kw_request_keys_deinit(&parsed);
    return err;
}

/* Replaces a `$` in the frame that a retry would send. */
static void on_last_id(struct kw_link *link, struct kw_request *lookup, const char *text, size_t len) {
    struct kw_request *read = link->head;
    while (read && !read->pipeline) read = read->attempt.link_next;
    if (read) (void)kw_blocking_apply_lookup(read, lookup, text, len);
}

int kw_blocking_look_up_ids(struct kw_link *link, const struct kw_request *req) {
    static const struct kw_reply_handler handler = {.reply = on_last_id};
    unsigned count = 0;
    return kw_blocking_send_lookups(link, req, &handler, NULL, &count) ? -1 : (int)count;
}
