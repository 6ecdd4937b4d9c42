/*
 * Finds the timeout argument of a blocking command, and rewrites the frame so that a retry behaves like the original.
 */
#include "proxy/request/blocking.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/command.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/request/names.h"
#include "proxy/upstream/upstream.h"

/* Timeouts above about 1,000 years count as infinite. */
static const double MAX_TIMEOUT_US = 3e16;

KW_INLINE bool kw_request_is_blocking(const struct kw_request *req) {
    return req->flags & KW_REQF_UNBOUNDED && req->cmd && req->cmd->flags & KW_CMD_BLOCKING && !req->parent;
}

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
    switch (req->cmd->serving->timeout) {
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
    if (at < argc) argv[at] = value;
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
    bool in_ms = req->cmd->serving->timeout == KW_TIMEOUT_AFTER_BLOCK;
    uint64_t now_us = kw_worker_now_us(worker);
    if (found && req->until_us == 0) {
        memcpy(text, argv[at].data, argv[at].len);
        text[argv[at].len] = '\0';
        req->until_us = parse_deadline(text, in_ms, now_us);
    } else if (found && req->until_us != UINT64_MAX) {
        format_remaining(text, sizeof(text), in_ms, req->until_us > now_us ? req->until_us - now_us : 0);
        kw_blocking_replace_arg(worker, req, at, kw_arg_of(text));
    }
    kw_free(argv);
}

bool kw_blocking_can_rewind(const struct kw_request *req) {
    bool blocks = req->cmd && req->cmd->flags & KW_CMD_BLOCKING && req->flags & (KW_REQF_UNBOUNDED | KW_REQF_ASYNC);
    return blocks && !req->group && !req->skip_total && req->frame.chunk && !req->frame.rest.bytes;
}

void kw_blocking_rewind(struct kw_worker *worker, struct kw_request *req, struct kw_str *command) {
    struct kw_arg *argv;
    kw_blocking_begin(worker, req);
    size_t argc = kw_request_args(req, &argv);
    char *names = req->pipeline->ns ? kw_names_restore_args(req->cmd, argv, argc) : NULL;
    kw_resp_command_argv(command, argv, argc);
    kw_free(names);
    kw_free(argv);
}

void kw_blocking_prepare_retry(struct kw_request *req, uint64_t now_us, uint64_t timeout_us) {
    /* A command with a short timeout still completes within request-timeout. */
    if (req->until_us && req->until_us < req->start_us + timeout_us / 2) return;
    req->start_us += now_us - req->sent_us;
}

bool kw_blocking_is_overdue(const struct kw_request *req, uint64_t now_us, uint64_t timeout_us) {
    if (req->until_us == 0 || req->until_us == UINT64_MAX) return false;
    return now_us >= req->until_us + timeout_us / 2 && now_us >= req->start_us + timeout_us;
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

/* Replaces the `$` at lookup->part_index in the frame that a retry would send. */
static void on_last_id(struct kw_link *link, struct kw_request *lookup, const char *text, size_t len) {
    struct kw_request *req = link->tail;
    char head[80], id[48] = "0-0";
    if (!req || !req->pipeline || text[0] != '*') return;
    snprintf(head, sizeof(head), "%.*s", (int)(len < sizeof(head) ? len : sizeof(head)), text);
    if (head[1] != '0' && sscanf(head, "*1 *2 $%*u %47[0-9-]", id) != 1) return;
    kw_blocking_replace_arg(link->worker, req, lookup->part_index, kw_arg_of(id));
}

static int look_up_id(struct kw_link *link, const struct kw_arg *key, uint32_t position) {
    static const struct kw_reply_handler handler = {.reply = on_last_id};
    int err = kw_link_send_command(link, &handler, "XREVRANGE %.*s + - COUNT 1", KW_ARG(*key));
    if (!err) link->tail->part_index = position;
    return err;
}

int kw_blocking_look_up_ids(struct kw_link *link, const struct kw_request *req) {
    if (req->asking || strcmp(req->cmd->name, "xread") != 0) return 0;
    struct kw_request_keys parsed;
    int count = 0;
    kw_request_keys_init(&parsed, req);
    for (unsigned i = 0; i < parsed.keys.count && count >= 0; i++) {
        uint32_t position = parsed.keys.pos[i] + parsed.keys.count;
        if (position >= parsed.argc || !kw_arg_is(&parsed.argv[position], "$")) continue;
        count = look_up_id(link, &parsed.argv[parsed.keys.pos[i]], position) ? -1 : count + 1;
    }
    kw_request_keys_deinit(&parsed);
    return count;
}
