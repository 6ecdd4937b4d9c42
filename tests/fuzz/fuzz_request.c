/*
 * Fuzzes the request parser. Fragmentation must not change the frames, arguments or final state. The first byte selects
 * the limits and the threshold for large payloads, the second seeds the fragment sizes, and the rest is client input.
 */
#include <limits.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/request_parser.h"
#include "base/str.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { INPUT_MAX = 32 * 1024 }; /* below the line limit, whose error depends on fragmentation */

/* A client stream and its partial frame. As in the proxy, large payloads are kept outside `partial`. */
struct stream {
    const char *bytes;
    size_t len;
    size_t at;
    size_t big_left;
    char *partial; /* owned; exactly partial_len bytes */
    size_t partial_len;
    struct kw_str bigs; /* the frame's large payloads, concatenated */
    struct kw_request_parser parse;
};

static void partial_resize(struct stream *s, size_t keep, size_t more) {
    char *exact = kw_malloc(keep + more);
    if (keep) memcpy(exact, s->partial, keep);
    if (more) memcpy(exact + keep, s->bytes + s->at, more);
    kw_free(s->partial);
    s->partial = exact;
    s->partial_len = keep + more;
    s->at += more;
}

static void consume_big(struct stream *s, size_t upto) {
    size_t take = upto - s->at < s->big_left ? upto - s->at : s->big_left;
    kw_str_append(&s->bigs, s->bytes + s->at, take);
    s->at += take;
    s->big_left -= take;
}

/* Feeds the stream to the parser up to offset `upto`. */
static enum kw_request_result feed(struct stream *s, const struct kw_request_limits *limits, size_t upto) {
    for (;;) {
        consume_big(s, upto);
        if (s->big_left > 0) return KW_REQUEST_MORE;
        partial_resize(s, s->partial_len, upto - s->at);
        enum kw_request_result result = kw_request_parser_feed(&s->parse, limits, s->partial, s->partial_len);
        KW_ASSERT(result != KW_REQUEST_MORE || s->parse.need >= 1);
        if (result != KW_REQUEST_BIG) return result;
        KW_ASSERT((size_t)s->parse.bulk_len >= limits->big_min);
        s->at -= s->partial_len - s->parse.pos;
        partial_resize(s, s->parse.pos, 0);
        s->big_left = (size_t)s->parse.bulk_len;
    }
}

/* Describes the frame independently of where its bytes are stored. */
static void describe(const struct stream *s, enum kw_request_result result, struct kw_str *out) {
    const struct kw_request_parser *p = &s->parse;
    kw_str_printf(out, "result %d\n", (int)result);
    if (result == KW_REQUEST_ERROR) kw_str_printf(out, "%s\n", p->error);
    if (result != KW_REQUEST_COMPLETE) return;
    KW_ASSERT(p->argc == p->argc_seen && p->argc > 0);
    size_t big_at = 0;
    for (uint32_t i = 0; i < p->argc; i++) {
        const struct kw_request_arg *arg = &p->args[i];
        const char *from = (p->is_inline ? p->unquoted : s->partial) + arg->off;
        if (arg->big) {
            from = s->bigs.data + big_at;
            big_at += arg->len;
        } else {
            KW_ASSERT(arg->off + arg->len <= p->frame_len);
        }
        kw_str_resp_bulk(out, from, arg->len);
    }
}

/* Parses the next frame in fragments of up to `piece_max` bytes (SIZE_MAX: all). Returns false on EOF or error. */
static bool next_frame(struct stream *s, const struct kw_request_limits *limits, size_t piece_max, uint32_t *seed,
                       struct kw_str *out) {
    enum kw_request_result result = KW_REQUEST_MORE;
    size_t upto = s->at;
    kw_request_parser_reset(&s->parse);
    kw_str_clear(&s->bigs);
    partial_resize(s, 0, 0);
    while (result == KW_REQUEST_MORE && upto < s->len) {
        *seed = *seed * 1664525 + 1013904223;
        size_t piece = piece_max == SIZE_MAX ? SIZE_MAX : 1 + (*seed >> 8) % piece_max;
        upto = s->len - upto < piece ? s->len : upto + piece;
        result = feed(s, limits, upto);
    }
    describe(s, result, out);
    if (result != KW_REQUEST_COMPLETE && result != KW_REQUEST_EMPTY) return false;
    KW_ASSERT(s->parse.frame_len > 0 && s->parse.frame_len <= s->partial_len);
    s->at -= s->partial_len - s->parse.frame_len;
    kw_str_printf(out, "ends at %zu\n", s->at);
    return true;
}

static void parse_stream(const char *bytes, size_t len, const struct kw_request_limits *limits, size_t piece_max,
                         uint32_t seed, struct kw_str *out) {
    struct stream s = {.bytes = bytes, .len = len};
    kw_request_parser_init(&s.parse);
    while (next_frame(&s, limits, piece_max, &seed, out)) {
    }
    kw_request_parser_deinit(&s.parse);
    kw_str_deinit(&s.bigs);
    kw_free(s.partial);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static const size_t big_mins[] = {SIZE_MAX, 1, 8, 64};
    if (size < 2 || size > INPUT_MAX) return 0;
    struct kw_request_limits limits = {
        .max_bulk_len = data[0] & 4 ? 512LL * 1024 * 1024 : 4096,
        .max_multibulk = data[0] & 8 ? 10 : INT_MAX,
        .big_min = big_mins[data[0] & 3],
    };
    limits.max_bulk_unauth = data[0] & 8 ? 1024 : limits.max_bulk_len;
    const char *bytes = (const char *)data + 2;
    struct kw_str unsplit = {0}, fragmented = {0}, single = {0};
    parse_stream(bytes, size - 2, &limits, SIZE_MAX, 0, &unsplit);
    parse_stream(bytes, size - 2, &limits, 1 + data[1] % 32, data[1], &fragmented);
    KW_ASSERT(unsplit.len == fragmented.len && memcmp(unsplit.data, fragmented.data, unsplit.len) == 0);
    if (size < 512) {
        parse_stream(bytes, size - 2, &limits, 1, 0, &single);
        KW_ASSERT(unsplit.len == single.len && memcmp(unsplit.data, single.data, unsplit.len) == 0);
    }
    kw_str_deinit(&unsplit);
    kw_str_deinit(&fragmented);
    kw_str_deinit(&single);
    return 0;
}
