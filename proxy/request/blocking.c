/* See blocking.h. A command that is sent again gets a new frame, with what is left of its timeout. */
#include "proxy/request/blocking.h"

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/request.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/upstream.h"

/* A timeout of a thousand years is for ever. */
static const double LONGEST_US = 3e16;

bool kw_blocking_is(const struct kw_request *req) {
    return req->flags & KW_REQF_UNBOUNDED && req->cmd && req->cmd->flags & KW_CMD_BLOCKING && !req->parent;
}

static bool is_word(const char *at, size_t len, const char *word) {
    return len == strlen(word) && strncasecmp(at, word, len) == 0;
}

/* The argument behind BLOCK; 0: none. Groups, consumers and streams may be named like options. */
static uint32_t behind_block(const struct kw_request_parse *parse, const char *base) {
    for (uint32_t i = 1; i + 1 < parse->argc; i++) {
        const char *at = base + parse->args[i].off;
        size_t len = parse->args[i].len;
        if (is_word(at, len, "block")) return i + 1;
        if (is_word(at, len, "streams")) return 0;
        if (is_word(at, len, "group")) i += 2;
        if (is_word(at, len, "count")) i++;
    }
    return 0;
}

/* The argument that is the timeout; 0: none. */
static uint32_t find_timeout(const struct kw_request *req, const struct kw_request_parse *parse, const char *base,
                             bool *in_ms) {
    enum kw_timeout where = req->cmd->serving->timeout;
    *in_ms = where == KW_TIMEOUT_BEHIND_BLOCK;
    switch (where) {
    case KW_TIMEOUT_LAST: return parse->argc - 1;
    case KW_TIMEOUT_FIRST: return 1;
    case KW_TIMEOUT_BEHIND_BLOCK: return behind_block(parse, base);
    default: return 0;
    }
}

/* Prints what is left of the timeout; never 0, which would be for ever. */
static void print_left(char *out, size_t size, bool in_ms, uint64_t left_us) {
    if (in_ms) {
        snprintf(out, size, "%llu", left_us > 1000 ? (unsigned long long)left_us / 1000 : 1);
    } else {
        snprintf(out, size, "%.3f", left_us > 1000 ? (double)left_us / 1e6 : 0.001);
    }
}

/* When a timeout that begins now ends. The node refuses what is no number. */
static uint64_t end_of(const char *text, bool in_ms, uint64_t now_us) {
    double us = strtod(text, NULL) * (in_ms ? 1e3 : 1e6);
    return us > 0 && us < LONGEST_US ? now_us + (uint64_t)us : UINT64_MAX;
}

/* Replaces the request's frame by one in which argument `at` is `word`. */
static void rewrite(struct kw_worker *worker, struct kw_request *req, const struct kw_request_parse *parse,
                    const char *base, uint32_t at, const char *word) {
    struct kw_str frame = {0};
    kw_str_resp_array(&frame, parse->argc);
    for (uint32_t i = 0; i < parse->argc; i++) {
        if (i == at) {
            kw_str_resp_text(&frame, word);
        } else {
            kw_str_resp_bulk(&frame, base + parse->args[i].off, parse->args[i].len);
        }
    }
    struct kw_chunk *old = req->frame.chunk;
    if (kw_request_keep_copy(worker, req, frame.data, frame.len) == 0) kw_chunk_unref(old);
    kw_str_deinit(&frame);
}

static void begin(struct kw_worker *worker, struct kw_request *req, const struct kw_request_parse *parse,
                  const char *base) {
    bool in_ms;
    char text[40];
    uint64_t now_us = kw_worker_now_us(worker);
    uint32_t at = find_timeout(req, parse, base, &in_ms);
    if (!at || at >= parse->argc || parse->args[at].len >= sizeof(text)) return;
    if (req->until_us == 0) {
        memcpy(text, base + parse->args[at].off, parse->args[at].len);
        text[parse->args[at].len] = '\0';
        req->until_us = end_of(text, in_ms, now_us);
    } else if (req->until_us != UINT64_MAX) {
        print_left(text, sizeof(text), in_ms, req->until_us > now_us ? req->until_us - now_us : 0);
        rewrite(worker, req, parse, base, at, text);
    }
}

/* Initializes `parse`, and returns the frame that it describes. Returns NULL if the frame is not in one piece. */
static const char *parse_frame(const struct kw_request *req, struct kw_request_parse *parse) {
    kw_request_parse_init(parse);
    if (!req->frame.chunk || req->frame.rest.bytes) return NULL;
    const char *base = req->frame.chunk->data + req->frame.off;
    return kw_request_parse(parse, &kw_request_unlimited, base, req->frame.len) == KW_REQUEST_COMPLETE ? base : NULL;
}

void kw_blocking_begin(struct kw_worker *worker, struct kw_request *req) {
    struct kw_request_parse parse;
    const char *base = parse_frame(req, &parse);
    if (base) begin(worker, req, &parse, base);
    kw_request_parse_deinit(&parse);
}

void kw_blocking_left_node(struct kw_request *req, uint64_t now_us, uint64_t timeout_us) {
    /* A command whose own timeout is short is answered within request-timeout all the same. */
    if (req->until_us && req->until_us < req->start_us + timeout_us / 2) return;
    req->start_us += now_us - req->sent_us;
}

bool kw_blocking_is_owed(const struct kw_request *req, uint64_t now_us, uint64_t timeout_us) {
    if (req->until_us == 0 || req->until_us == UINT64_MAX) return false;
    return now_us >= req->until_us + timeout_us / 2 && now_us >= req->start_us + timeout_us;
}

/* A command's arguments and the positions of its keys. */
struct words {
    struct kw_arg *argv; /* own array; borrows from the frame */
    uint32_t argc;
    struct kw_key_positions keys;
};

/* Finds no keys if the frame is not in one piece. */
static void words_init(struct words *words, const struct kw_request *req) {
    struct kw_request_parse parse;
    const char *base = parse_frame(req, &parse);
    kw_key_positions_init(&words->keys);
    words->argv = NULL;
    words->argc = 0;
    if (base) {
        words->argv = kw_calloc(parse.argc, sizeof(*words->argv));
        for (uint32_t i = 0; i < parse.argc; i++) {
            words->argv[i] = (struct kw_arg){base + parse.args[i].off, parse.args[i].len};
        }
        words->argc = parse.argc;
        (void)kw_command_keys(req->cmd, words->argv, parse.argc, &words->keys);
    }
    kw_request_parse_deinit(&parse);
}

static void words_deinit(struct words *words) {
    kw_free(words->argv);
    kw_key_positions_deinit(&words->keys);
}

uint64_t kw_blocking_key_filter(const struct kw_request *req) {
    struct words words;
    uint64_t filter = 0;
    words_init(&words, req);
    for (unsigned i = 0; i < words.keys.count; i++) {
        const struct kw_arg *key = &words.argv[words.keys.pos[i]];
        unsigned hash = 0;
        for (size_t at = 0; at < key->len; at++) hash = hash * 31 + (unsigned char)key->data[at];
        filter |= 1ULL << hash % 64;
    }
    words_deinit(&words);
    return filter;
}

static int look_up_id(struct kw_link *link, const struct kw_arg *key, uint32_t position) {
    struct kw_str text = {0};
    struct kw_request *lookup;
    kw_str_resp_array(&text, 6);
    kw_str_resp_text(&text, "XREVRANGE");
    kw_str_resp_bulk(&text, key->data, key->len);
    kw_str_append_text(&text, "$1\r\n+\r\n$1\r\n-\r\n$5\r\nCOUNT\r\n$1\r\n1\r\n");
    int err = kw_link_send_internal(link, text.data, text.len, KW_REQF_LAST_ID, &lookup);
    if (!err) lookup->part_index = position;
    kw_str_deinit(&text);
    return err;
}

int kw_blocking_look_up_ids(struct kw_link *link, const struct kw_request *req) {
    if (req->ask || strcmp(req->cmd->name, "xread") != 0) return 0;
    struct words words;
    int count = 0;
    words_init(&words, req);
    for (unsigned i = 0; i < words.keys.count && count >= 0; i++) {
        uint32_t position = words.keys.pos[i] + words.keys.count;
        if (position >= words.argc || !kw_arg_is(&words.argv[position], "$")) continue;
        count = look_up_id(link, &words.argv[words.keys.pos[i]], position) ? -1 : count + 1;
    }
    words_deinit(&words);
    return count;
}

void kw_blocking_found_id(struct kw_link *link, const struct kw_request *lookup, const char *text, size_t len) {
    struct kw_request *req = link->tail;
    char head[80], id[48] = "0-0";
    if (!req || !req->pipeline || text[0] != '*') return;
    snprintf(head, sizeof(head), "%.*s", (int)(len < sizeof(head) ? len : sizeof(head)), text);
    if (head[1] != '0' && sscanf(head, "*1 *2 $%*u %47[0-9-]", id) != 1) return;
    struct kw_request_parse parse;
    const char *base = parse_frame(req, &parse);
    if (base) rewrite(link->worker, req, &parse, base, lookup->part_index, id);
    kw_request_parse_deinit(&parse);
}
