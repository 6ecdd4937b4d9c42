/*
 * What a RECIPE record does. Its reply is kept as an answer, u64 number -> u64 version of what was written, u8 whether
 * it can be taken back, u32 messages, u32 bytes of the reply, u32 bytes of the messages, reply, messages, what the
 * changed keys were before. The number is the result's `version`: so a request that is repeated by its id finds its
 * answer again. The oldest answers leave.
 *
 * The head, under a key of its own in the table of answers, has the clock.
 */
#include <string.h>

#include "base/base.h"
#include "raft/state/bytes.h"
#include "raft/state/emulation/internal.h"
#include "raft/state/numbers.h"

enum {
    CLEAN_SOME = 8, /* keys that are looked at after each command: more than it adds, as a rule */
    CLEAN_MANY = 512,
    BEFORE_MAX = 4096, /* bytes that are kept for taking back */
    ANSWER_HEADER = 21,
};

static const char head_key[] = "h";

#define AT(member) offsetof(struct kw_recipe_head, member)
static const struct kw_numbers head_form = {
    7, {AT(clock_ms), AT(first), AT(last), AT(answer_bytes), AT(key_bytes), AT(mortal), AT(cursor)}};
#undef AT

/* ---- the head ---- */

static bool head_decode(struct kw_recipe_head *head, const struct kw_ptable_item *item) {
    struct kw_reader reader = kw_reader_of(item->value, item->value_len);
    kw_numbers_read(&reader, &head_form, head);
    return !reader.bad && kw_reader_left(&reader) == 0;
}

static struct kw_recipe_head head_read(const struct kw_meta_state *state) {
    struct kw_recipe_head head = {.first = 1};
    struct kw_ptable_item item;
    bool ok = !kw_ptable_get(state->tables[KW_META_RECIPE_ANSWERS], head_key, 1, &item) || head_decode(&head, &item);
    KW_ASSERT(ok);
    return head;
}

static void head_write(struct kw_meta_state *state, const struct kw_recipe_head *head) {
    kw_str_clear(&state->scratch);
    kw_numbers_write(&state->scratch, &head_form, head);
    kw_ptable_put(state->tables[KW_META_RECIPE_ANSWERS], head_key, 1, state->scratch.data, state->scratch.len,
                  state->clock);
}

uint64_t kw_recipe_clock(const struct kw_meta_state *state) {
    return head_read(state).clock_ms;
}

bool kw_recipe_needs_time(const struct kw_meta_state *state) {
    return head_read(state).mortal > 0;
}

uint64_t kw_recipe_stored_bytes(const struct kw_meta_state *state) {
    struct kw_recipe_head head = head_read(state);
    return kw_recipe_total_bytes(state, &head);
}

bool kw_recipe_has_table(unsigned table) {
    return table == KW_META_RECIPE_KEYS || table == KW_META_RECIPE_SCRIPTS || table == KW_META_RECIPE_ANSWERS;
}

static void run_init(struct kw_recipe_run *run, const struct kw_meta_state *state, struct kw_meta_state *to,
                     const struct kw_recipe_request *request) {
    *run = (struct kw_recipe_run){.state = state, .to = to, .db = request->db, .head = head_read(state)};
    run->metered = state->level >= KW_RECIPE_LIMITS_LEVEL;
    if (run->metered) run->user = request->user;
    if (run->head.clock_ms < request->now_ms) run->head.clock_ms = request->now_ms;
    run->now_ms = run->head.clock_ms;
}

static void run_deinit(struct kw_recipe_run *run) {
    kw_str_deinit(&run->refusal);
    kw_str_deinit(&run->before);
    kw_str_deinit(&run->messages);
    kw_str_deinit(&run->edit);
}

/* ---- answers ---- */

/* `before` is borrowed as the rest. */
static bool answer_read(const struct kw_meta_state *state, uint64_t number, struct kw_recipe_answer *answer,
                        uint64_t *version, struct kw_arg *before) {
    unsigned char key[8];
    struct kw_ptable_item item;
    kw_put64(key, number);
    if (!kw_ptable_get(state->tables[KW_META_RECIPE_ANSWERS], key, sizeof(key), &item)) return false;
    const char *bytes = item.value;
    size_t reply = kw_get32(bytes + 13), messages = kw_get32(bytes + 17);
    *version = kw_get64(bytes);
    *answer = (struct kw_recipe_answer){.took = bytes[8], .message_count = kw_get32(bytes + 9)};
    answer->reply = (struct kw_arg){bytes + ANSWER_HEADER, reply};
    answer->messages = (struct kw_arg){answer->reply.data + reply, messages};
    *before = (struct kw_arg){answer->messages.data + messages, item.value_len - ANSWER_HEADER - reply - messages};
    return true;
}

bool kw_recipe_answer(const struct kw_meta_state *state, uint64_t version, struct kw_recipe_answer *answer) {
    struct kw_arg before;
    uint64_t written;
    return answer_read(state, version, answer, &written, &before);
}

static void answer_drop(struct kw_recipe_run *run, uint64_t number) {
    struct kw_ptable *answers = run->to->tables[KW_META_RECIPE_ANSWERS];
    struct kw_ptable_item item;
    unsigned char key[8];
    kw_put64(key, number);
    if (!kw_ptable_get(answers, key, sizeof(key), &item)) return; /* it was taken back */
    run->head.answer_bytes -= item.value_len;
    kw_ptable_delete(answers, key, sizeof(key));
}

static uint64_t answer_keep(struct kw_recipe_run *run, const struct kw_str *reply) {
    struct kw_recipe_head *head = &run->head;
    struct kw_str *bytes = &run->to->scratch;
    bool took = run->gives && !run->takes && run->before.len <= BEFORE_MAX;
    unsigned char key[8];
    if (took && run->state->level >= KW_RECIPE_CONFIRM_LEVEL) kw_recipe_mark_provisional(run);
    kw_str_clear(bytes);
    kw_str_append_number(bytes, 8, run->version);
    kw_str_append_number(bytes, 1, took);
    kw_str_append_number(bytes, 4, run->message_count);
    kw_str_append_number(bytes, 4, reply->len);
    kw_str_append_number(bytes, 4, run->messages.len);
    kw_str_append(bytes, reply->data, reply->len);
    kw_str_append(bytes, run->messages.data, run->messages.len);
    if (took) kw_str_append(bytes, run->before.data, run->before.len);
    kw_put64(key, ++head->last);
    kw_ptable_put(run->to->tables[KW_META_RECIPE_ANSWERS], key, sizeof(key), bytes->data, bytes->len, run->to->clock);
    head->answer_bytes += bytes->len;
    while (head->last - head->first >= KW_RECIPE_ANSWERS_MAX || head->answer_bytes > KW_RECIPE_ANSWER_BYTES_MAX)
        answer_drop(run, head->first++);
    return head->last;
}

/* ---- what records do ---- */

static void carry_out(struct kw_recipe_run *run, const struct kw_recipe_request *request,
                      struct kw_meta_result *result) {
    struct kw_str reply = {0};
    const struct kw_recipe_usage usage = kw_recipe_usage_of(run);
    kw_recipe_perform(run, request->words, request->count, &reply);
    kw_recipe_quota_check(run, &usage, &request->quota);
    if (run->refusal.len > 0) {
        const struct kw_arg before = {run->before.data, run->before.len};
        kw_recipe_put_back(run, &before, 0);
        kw_str_clear(&run->messages);
        run->message_count = 0;
        run->gives = false;
        kw_str_clear(&reply);
        kw_str_resp_error(&reply, "%s", run->refusal.data);
    }
    result->version = answer_keep(run, &reply);
    kw_str_deinit(&reply);
}

static void take_back(struct kw_recipe_run *run, const struct kw_recipe_request *request,
                      struct kw_meta_result *result) {
    struct kw_recipe_answer answer;
    struct kw_meta_result known;
    struct kw_arg before;
    uint64_t version;
    if (!kw_requests_find(&run->state->requests, request->id, &known) || known.code) return;
    if (!answer_read(run->state, known.version, &answer, &version, &before) || !answer.took) return;
    if (run->state->level >= KW_RECIPE_CONFIRM_LEVEL && !kw_recipe_is_provisional(run, &before, version)) return;
    result->version = kw_recipe_put_back(run, &before, version);
    answer_drop(run, known.version);
}

void kw_recipe_apply(struct kw_meta_state *state, const struct kw_record *record, struct kw_meta_result *result) {
    struct kw_recipe_request request;
    struct kw_recipe_run run;
    bool ok = kw_recipe_request_read(&request, record->value, record->value_len);
    KW_ASSERT(ok);
    run_init(&run, state, state, &request);
    if (request.op == KW_RECIPE_RUN) carry_out(&run, &request, result);
    if (request.op == KW_RECIPE_TAKE_BACK) take_back(&run, &request, result);
    kw_recipe_clean(&run, request.op == KW_RECIPE_TICK ? CLEAN_MANY : CLEAN_SOME);
    head_write(state, &run.head);
    result->work = run.work;
    run_deinit(&run);
}

bool kw_recipe_must_wait(const struct kw_meta_state *state, const struct kw_record *record) {
    if (state->level < KW_RECIPE_LIMITS_LEVEL || state->entry_work < KW_RECIPE_BATCH_WORK) return false;
    return record->value_len > 0 && *(const unsigned char *)record->value == KW_RECIPE_RUN;
}

bool kw_recipe_look(const struct kw_meta_state *state, const struct kw_recipe_request *request, struct kw_str *out,
                    uint64_t *work) {
    struct kw_recipe_run run;
    size_t start = out->len;
    *work = 0;
    if (state->level < KW_RECIPE_LEVEL || request->op != KW_RECIPE_RUN) return false;
    run_init(&run, state, NULL, request);
    kw_recipe_perform(&run, request->words, request->count, out);
    if (run.refusal.len > 0) {
        out->len = start;
        kw_str_resp_error(out, "%s", run.refusal.data);
    } else if (run.changes) {
        out->len = start;
    }
    bool idle = run.refusal.len > 0 || !run.changes;
    *work = run.work;
    run_deinit(&run);
    return idle;
}

/* ---- after loading ---- */

static bool answer_is_possible(const struct kw_recipe_head *head, const struct kw_ptable_item *item) {
    const char *bytes = item->value;
    if (item->key_len != 8 || item->value_len < ANSWER_HEADER) return false;
    uint64_t number = kw_get64(item->key), parts = (uint64_t)kw_get32(bytes + 13) + kw_get32(bytes + 17);
    if (number < head->first || number > head->last || parts > item->value_len - ANSWER_HEADER) return false;
    return bytes[8] == 0 || bytes[8] == 1;
}

bool kw_recipe_state_valid(const struct kw_meta_state *state) {
    const struct kw_ptable *answers = state->tables[KW_META_RECIPE_ANSWERS];
    struct kw_recipe_head head = {.first = 1};
    struct kw_ptable_item item;
    uint64_t answer_bytes = 0, key_bytes, mortal;
    if (kw_ptable_get(answers, head_key, 1, &item) && !head_decode(&head, &item)) return false;
    for (uint64_t cursor = 0; kw_ptable_next(answers, &cursor, &item);) {
        if (item.key_len == 1 && memcmp(item.key, head_key, 1) == 0) continue;
        if (!answer_is_possible(&head, &item)) return false;
        answer_bytes += item.value_len;
    }
    return head.first > 0 && head.first <= head.last + 1 && kw_recipe_keys_valid(state, &key_bytes, &mortal) &&
           answer_bytes == head.answer_bytes && key_bytes == head.key_bytes && mortal == head.mortal;
}
