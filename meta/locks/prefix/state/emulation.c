/*
 * Applies lock emulation records and caches their replies, so that a retry with the same request ID gets the same
 * reply. The result's `version` is the cache key. The oldest replies are evicted first. A cache entry is:
 *
 *   u64 number -> u64 version written, u8 revocable, u32 message count, u32 reply length, u32 messages length,
 *                 reply, messages, undo log
 *
 * The same table holds the header record, which stores the clock.
 */
#include <string.h>

#include "base/error.h"
#include "meta/locks/prefix/state/emulation_internal.h"
#include "meta/state/varint_fields.h"
#include "raft/pages/bytes.h"

enum {
    EXPIRE_PER_COMMAND = 8, /* keys checked for expiry per command; more than most commands add */
    EXPIRE_PER_TICK = 512,
    UNDO_MAX = 4096, /* largest undo log that is kept, in bytes */
    REPLY_HEADER = 21,
};

static const char head_key[] = "h";

#define AT(member) offsetof(struct kw_emulation_header, member)
static const struct kw_varint_fields head_layout = {
    7, {AT(clock_ms), AT(first), AT(last), AT(reply_bytes), AT(key_bytes), AT(expiring), AT(cursor)}};
#undef AT

/*
 * ---- requests
 * A request is u8 operation, u8 database, u64 time, then the request ID (ROLLBACK), or u16 argc and each argument with
 * a u32 length (RUN). RUN can end with u8 length, user name, u32 total quota, u32 user quota.
 */

/* Upper bound on timestamps, so that adding a TTL cannot overflow. */
#define TIME_MAX (UINT64_C(1) << 53)

void kw_emulation_request_write(struct kw_str *out, const struct kw_emulation_request *request) {
    kw_str_append_number(out, 1, request->op);
    kw_str_append_number(out, 1, request->db);
    kw_str_append_number(out, 8, request->now_ms);
    if (request->op == KW_EMULATION_ROLLBACK) kw_str_append(out, request->id, sizeof(request->id));
    if (request->op != KW_EMULATION_RUN) return;
    kw_str_append_number(out, 2, request->argc);
    for (unsigned i = 0; i < request->argc; i++) kw_str_append_sized(out, 4, request->argv[i]);
    if (request->user.len == 0) return;
    kw_str_append_sized(out, 1, request->user);
    kw_str_append_number(out, 4, request->quota.total_bytes);
    kw_str_append_number(out, 4, request->quota.user_bytes);
}

static void read_args(struct kw_emulation_request *request, struct kw_reader *reader) {
    request->argc = (unsigned)kw_reader_number(reader, 2);
    if (request->argc == 0 || request->argc > KW_EMULATION_ARGS_MAX) reader->bad = true;
    for (unsigned i = 0; i < request->argc && !reader->bad; i++) request->argv[i] = kw_reader_sized(reader, 4);
    if (reader->bad || kw_reader_left(reader) == 0) return;
    request->user = kw_reader_sized(reader, 1);
    request->quota.total_bytes = kw_reader_number(reader, 4);
    request->quota.user_bytes = kw_reader_number(reader, 4);
    if (request->user.len == 0) reader->bad = true;
}

bool kw_emulation_request_read(struct kw_emulation_request *request, const void *bytes, size_t len) {
    struct kw_reader reader = {bytes, (const unsigned char *)bytes + len, len > KW_EMULATION_BYTES_MAX};
    request->op = (enum kw_emulation_op)kw_reader_number(&reader, 1);
    request->db = (unsigned)kw_reader_number(&reader, 1);
    request->now_ms = kw_reader_number(&reader, 8);
    request->argc = 0;
    request->user = (struct kw_arg){0};
    request->quota = (struct kw_emulation_usage){0};
    memset(request->id, 0, sizeof(request->id));
    if (request->op < KW_EMULATION_RUN || request->op > KW_EMULATION_TICK) return false;
    if (request->op == KW_EMULATION_RUN) read_args(request, &reader);
    if (request->op == KW_EMULATION_ROLLBACK) {
        const unsigned char *id = kw_reader_take(&reader, sizeof(request->id));
        if (id) memcpy(request->id, id, sizeof(request->id));
    }
    return !reader.bad && kw_reader_left(&reader) == 0 && request->db < KW_EMULATION_DATABASES && request->now_ms > 0 &&
           request->now_ms < TIME_MAX;
}

/* ---- header record ---- */

static bool head_decode(struct kw_emulation_header *head, const struct kw_pages_table_item *item) {
    struct kw_reader reader = kw_reader_of(item->value, item->value_len);
    kw_varint_fields_read(&reader, &head_layout, head);
    return !reader.bad && kw_reader_left(&reader) == 0;
}

static struct kw_emulation_header head_read(const struct kw_meta_state *state) {
    struct kw_emulation_header head = {.first = 1};
    struct kw_pages_table_item item;
    bool ok =
        !kw_pages_table_get(state->tables[KW_META_EMULATION_REPLIES], head_key, 1, &item) || head_decode(&head, &item);
    KW_ASSERT(ok);
    return head;
}

static void head_write(struct kw_meta_state *state, const struct kw_emulation_header *head) {
    kw_str_clear(&state->scratch);
    kw_varint_fields_write(&state->scratch, &head_layout, head);
    kw_pages_table_put(state->tables[KW_META_EMULATION_REPLIES], head_key, 1, state->scratch.data, state->scratch.len,
                       state->clock);
}

uint64_t kw_emulation_clock(const struct kw_meta_state *state) {
    return head_read(state).clock_ms;
}

bool kw_emulation_needs_time(const struct kw_meta_state *state) {
    return head_read(state).expiring > 0;
}

uint64_t kw_emulation_stored_bytes(const struct kw_meta_state *state) {
    struct kw_emulation_header head = head_read(state);
    return kw_emulation_store_total_bytes(state, &head);
}

void kw_emulation_reject(struct kw_emulation_run *run, const char *fmt, ...) {
    va_list args;
    if (run->rejection.len > 0) return;
    va_start(args, fmt);
    kw_str_vprintf(&run->rejection, fmt, args);
    va_end(args);
}

bool kw_emulation_owns_table(unsigned table) {
    return table == KW_META_EMULATION_KEYS || table == KW_META_EMULATION_SCRIPTS || table == KW_META_EMULATION_REPLIES;
}

static void run_init(struct kw_emulation_run *run, const struct kw_meta_state *state, struct kw_meta_state *to,
                     const struct kw_emulation_request *request) {
    *run = (struct kw_emulation_run){.state = state, .writable = to, .db = request->db, .head = head_read(state)};
    run->user = request->user;
    if (run->head.clock_ms < request->now_ms) run->head.clock_ms = request->now_ms;
    run->now_ms = run->head.clock_ms;
}

static void run_deinit(struct kw_emulation_run *run) {
    kw_str_deinit(&run->rejection);
    kw_str_deinit(&run->undo);
    kw_str_deinit(&run->messages);
    kw_str_deinit(&run->edit);
}

/* ---- reply cache ---- */

bool kw_emulation_reply(const struct kw_meta_state *state, uint64_t number, struct kw_emulation_reply *cached) {
    unsigned char key[8];
    struct kw_pages_table_item item;
    kw_put64(key, number);
    if (!kw_pages_table_get(state->tables[KW_META_EMULATION_REPLIES], key, sizeof(key), &item)) return false;
    const char *bytes = item.value;
    size_t reply = kw_get32(bytes + 13), messages = kw_get32(bytes + 17);
    *cached = (struct kw_emulation_reply){
        .version = kw_get64(bytes), .revocable = bytes[8], .message_count = kw_get32(bytes + 9)};
    cached->reply = (struct kw_arg){bytes + REPLY_HEADER, reply};
    cached->messages = (struct kw_arg){cached->reply.data + reply, messages};
    cached->undo = (struct kw_arg){cached->messages.data + messages, item.value_len - REPLY_HEADER - reply - messages};
    return true;
}

static void reply_evict(struct kw_emulation_run *run, uint64_t number) {
    struct kw_pages_table *replies = run->writable->tables[KW_META_EMULATION_REPLIES];
    struct kw_pages_table_item item;
    unsigned char key[8];
    kw_put64(key, number);
    if (!kw_pages_table_get(replies, key, sizeof(key), &item)) return; /* already rolled back */
    run->head.reply_bytes -= item.value_len;
    kw_pages_table_delete(replies, key, sizeof(key));
}

static uint64_t reply_store(struct kw_emulation_run *run, const struct kw_str *reply) {
    struct kw_emulation_header *head = &run->head;
    struct kw_str *bytes = &run->writable->scratch;
    bool revocable = run->acquires && !run->releases && run->undo.len <= UNDO_MAX;
    unsigned char key[8];
    if (revocable) kw_emulation_store_mark_provisional(run);
    kw_str_clear(bytes);
    kw_str_append_number(bytes, 8, run->version);
    kw_str_append_number(bytes, 1, revocable);
    kw_str_append_number(bytes, 4, run->message_count);
    kw_str_append_number(bytes, 4, reply->len);
    kw_str_append_number(bytes, 4, run->messages.len);
    kw_str_append(bytes, reply->data, reply->len);
    kw_str_append(bytes, run->messages.data, run->messages.len);
    if (revocable) kw_str_append(bytes, run->undo.data, run->undo.len);
    kw_put64(key, ++head->last);
    kw_pages_table_put(run->writable->tables[KW_META_EMULATION_REPLIES], key, sizeof(key), bytes->data, bytes->len,
                       run->writable->clock);
    head->reply_bytes += bytes->len;
    while (head->last - head->first >= KW_EMULATION_CACHE_MAX || head->reply_bytes > KW_EMULATION_CACHE_BYTES_MAX)
        reply_evict(run, head->first++);
    return head->last;
}

/* ---- applying records ---- */

static void apply_command(struct kw_emulation_run *run, const struct kw_emulation_request *request,
                          struct kw_meta_record_result *result) {
    struct kw_str reply = {0};
    const struct kw_emulation_usage usage = kw_emulation_store_usage(run);
    kw_emulation_command_execute(run, request->argv, request->argc, &reply);
    kw_emulation_store_check_quota(run, &usage, &request->quota);
    if (run->rejection.len > 0) {
        const struct kw_arg undo = {run->undo.data, run->undo.len};
        kw_emulation_store_undo(run, &undo, 0);
        kw_str_clear(&run->messages);
        run->message_count = 0;
        run->acquires = false;
        kw_str_clear(&reply);
        kw_str_resp_error(&reply, "%s", run->rejection.data);
    }
    result->version = reply_store(run, &reply);
    kw_str_deinit(&reply);
}

static void apply_rollback(struct kw_emulation_run *run, const struct kw_emulation_request *request,
                           struct kw_meta_record_result *result) {
    struct kw_emulation_reply cached;
    struct kw_meta_record_result known;
    if (!kw_dedup_find(&run->state->requests, request->id, &known) || known.code) return;
    if (!kw_emulation_reply(run->state, known.version, &cached) || !cached.revocable) return;
    if (!kw_emulation_store_is_provisional(run, &cached.undo, cached.version)) return;
    result->version = kw_emulation_store_undo(run, &cached.undo, cached.version);
    reply_evict(run, known.version);
}

void kw_emulation_apply(struct kw_meta_state *state, const struct kw_meta_record *record,
                        struct kw_meta_record_result *result) {
    struct kw_emulation_request request;
    struct kw_emulation_run run;
    if (!kw_emulation_request_read(&request, record->value, record->value_len)) {
        result->code = KW_EINVALID;
        return;
    }
    run_init(&run, state, state, &request);
    if (request.op == KW_EMULATION_RUN) apply_command(&run, &request, result);
    if (request.op == KW_EMULATION_ROLLBACK) apply_rollback(&run, &request, result);
    kw_emulation_store_expire_keys(&run, request.op == KW_EMULATION_TICK ? EXPIRE_PER_TICK : EXPIRE_PER_COMMAND);
    head_write(state, &run.head);
    result->work = run.work;
    run_deinit(&run);
}

bool kw_emulation_must_wait(const struct kw_meta_state *state, const struct kw_meta_record *record) {
    if (state->entry_work < KW_EMULATION_BATCH_WORK) return false;
    return record->value_len > 0 && *(const unsigned char *)record->value == KW_EMULATION_RUN;
}

bool kw_emulation_dry_run(const struct kw_meta_state *state, const struct kw_emulation_request *request,
                          struct kw_str *out, uint64_t *work) {
    struct kw_emulation_run run;
    size_t start = out->len;
    *work = 0;
    if (request->op != KW_EMULATION_RUN) return false;
    run_init(&run, state, NULL, request);
    kw_emulation_command_execute(&run, request->argv, request->argc, out);
    if (run.rejection.len > 0) {
        out->len = start;
        kw_str_resp_error(out, "%s", run.rejection.data);
    } else if (run.changes) {
        out->len = start;
    }
    bool read_only = run.rejection.len > 0 || !run.changes;
    *work = run.work;
    run_deinit(&run);
    return read_only;
}

/* ---- snapshot validation ---- */

static bool reply_is_valid(const struct kw_emulation_header *head, const struct kw_pages_table_item *item) {
    const char *bytes = item->value;
    if (item->key_len != 8 || item->value_len < REPLY_HEADER) return false;
    uint64_t number = kw_get64(item->key), parts = (uint64_t)kw_get32(bytes + 13) + kw_get32(bytes + 17);
    if (number < head->first || number > head->last || parts > item->value_len - REPLY_HEADER) return false;
    const struct kw_arg undo = {bytes + REPLY_HEADER + parts, item->value_len - REPLY_HEADER - parts};
    return (bytes[8] == 0 || bytes[8] == 1) && kw_emulation_store_undo_is_valid(undo);
}

bool kw_emulation_state_adopt(struct kw_meta_state *state) {
    const struct kw_pages_table *replies = state->tables[KW_META_EMULATION_REPLIES];
    struct kw_emulation_header head = {.first = 1};
    struct kw_pages_table_item item;
    uint64_t reply_bytes = 0;
    if (kw_pages_table_get(replies, head_key, 1, &item) && !head_decode(&head, &item)) return false;
    for (uint64_t cursor = 0; kw_pages_table_next(replies, &cursor, &item);) {
        if (item.key_len == 1 && memcmp(item.key, head_key, 1) == 0) continue;
        if (!reply_is_valid(&head, &item)) return false;
        reply_bytes += item.value_len;
    }
    return head.first > 0 && head.first <= head.last + 1 && reply_bytes == head.reply_bytes &&
           kw_emulation_store_adopt(state, &head);
}
