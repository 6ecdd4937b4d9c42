/* See calls.h. The arguments are explained at the top of each script. */
#include "lua/across/calls.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/slot.h"

/* ---- writing */

static void put_number(struct kw_str *out, long long number) {
    if (number >= 0) {
        kw_str_resp_count(out, (unsigned long long)number);
    } else {
        kw_str_resp_text(out, number == -1 ? "-1" : "-2"); /* it does not expire; it is not there */
    }
}

static void put_arg(struct kw_str *out, const struct kw_arg *arg) {
    kw_str_resp_bulk(out, arg->data ? arg->data : "", arg->len);
}

static void put_tag(struct kw_str *out, unsigned slot) {
    kw_str_resp_bulk(out, kw_across_tag(slot), KW_ACROSS_TAG);
}

static void put_key(struct kw_str *out, const struct kw_across_key *key) {
    put_arg(out, &key->name);
    put_number(out, key->slot);
    put_tag(out, key->slot);
}

/* EVALSHA sha1 0 other ..., with `words` more behind it. */
static void put_head(struct kw_str *out, enum kw_across_step step, size_t words, const char *other, bool whole) {
    const struct kw_across_text *text = kw_across_text(step);
    kw_str_resp_array(out, 4 + words);
    kw_str_resp_text(out, whole ? "EVAL" : "EVALSHA");
    kw_str_resp_bulk(out, whole ? text->text : text->sha1, whole ? text->len : KW_SHA1_HEX);
    kw_str_resp_text(out, "0");
    kw_str_resp_text(out, other);
}

static size_t count_lot(const struct kw_across *plan, uint32_t lot) {
    size_t count = 0;
    for (size_t i = 0; i < plan->key_count; i++) count += plan->keys[i].lot == lot;
    return count;
}

static void write_lock(const struct kw_across *plan, uint32_t lot, const char *other, bool whole, struct kw_str *out) {
    put_head(out, KW_ACROSS_LOCK, 4 + 3 * count_lot(plan, lot), other, whole);
    kw_str_resp_text(out, plan->id);
    put_number(out, plan->home_slot);
    put_number(out, plan->deadline_ms);
    put_number(out, kw_across_bytes_most(plan));
    for (size_t i = 0; i < plan->key_count; i++) {
        if (plan->keys[i].lot == lot) put_key(out, &plan->keys[i]);
    }
}

static void write_peek(const struct kw_across *plan, uint32_t lot, const char *other, bool whole, struct kw_str *out) {
    put_head(out, KW_ACROSS_PEEK, 1 + 3 * count_lot(plan, lot), other, whole);
    put_number(out, kw_across_bytes_most(plan));
    for (size_t i = 0; i < plan->key_count; i++) {
        if (plan->keys[i].lot == lot) put_key(out, &plan->keys[i]);
    }
}

static void write_unlock(const struct kw_across *plan, uint32_t lot, const char *other, bool whole,
                         struct kw_str *out) {
    bool changes = plan->phase == KW_ACROSS_UNLOCKING;
    put_head(out, KW_ACROSS_UNLOCK, 1 + 6 * count_lot(plan, lot), other, whole);
    kw_str_resp_text(out, plan->id);
    for (size_t i = 0; i < plan->key_count; i++) {
        const struct kw_across_key *key = &plan->keys[i];
        if (key->lot != lot) continue;
        put_key(out, key);
        kw_str_resp_bulk(out, changes ? &key->what : "=", 1);
        put_number(out, changes ? key->expiry_ms : -2);
        put_arg(out, changes && key->what == '+' ? &key->value : &(struct kw_arg){"", 0});
    }
}

static void write_work(const struct kw_across *plan, const char *other, bool whole, struct kw_str *out) {
    size_t foreign = 0;
    for (size_t i = 0; i < plan->key_count; i++) foreign += plan->keys[i].foreign;
    put_head(out, KW_ACROSS_WORK, 7 + 3 * plan->key_count + plan->word_count, other, whole);
    kw_str_resp_text(out, plan->id);
    put_number(out, plan->deadline_ms);
    put_number(out, plan->home_slot);
    put_tag(out, plan->home_slot);
    put_number(out, (long long)(plan->key_count - foreign));
    put_number(out, (long long)foreign);
    kw_str_resp_text(out, plan->mode);
    for (size_t i = 0; i < plan->key_count; i++) {
        if (!plan->keys[i].foreign) put_key(out, &plan->keys[i]);
    }
    for (size_t i = 0; i < plan->key_count; i++) {
        const struct kw_across_key *key = &plan->keys[i];
        if (!key->foreign) continue;
        put_arg(out, &key->name);
        put_arg(out, &key->value);
        put_number(out, key->expiry_ms);
    }
    kw_str_append(out, plan->words.data, plan->words.len);
}

void kw_across_write(const struct kw_across *plan, const struct kw_across_call *call, const char *other, bool whole,
                     struct kw_str *out) {
    switch (call->step) {
    case KW_ACROSS_LOCK: write_lock(plan, call->lot, other, whole, out); return;
    case KW_ACROSS_UNLOCK: write_unlock(plan, call->lot, other, whole, out); return;
    case KW_ACROSS_WORK: write_work(plan, other, whole, out); return;
    case KW_ACROSS_PEEK: write_peek(plan, call->lot, other, whole, out); return;
    case KW_ACROSS_CHECK: return;
    default: break;
    }
    bool resolves = call->step == KW_ACROSS_RESOLVE;
    put_head(out, call->step, 3 + resolves, other, whole);
    kw_str_resp_text(out, plan->id);
    put_number(out, plan->home_slot);
    put_tag(out, plan->home_slot);
    if (resolves) put_number(out, plan->deadline_ms);
}

void kw_across_write_sweep(unsigned from, unsigned to, const char *other, bool whole, struct kw_str *out) {
    put_head(out, KW_ACROSS_SWEEP, 3, other, whole);
    kw_str_resp_bulk(out, kw_across_tag(from), (size_t)(to - from + 1) * KW_ACROSS_TAG);
    put_number(out, from);
    put_number(out, to);
}

void kw_across_write_open(unsigned slot, const char *other, bool whole, struct kw_str *out) {
    put_head(out, KW_ACROSS_OPEN, 2, other, whole);
    put_number(out, slot);
    put_tag(out, slot);
}

/* ---- reading */

struct cursor {
    const char *at, *end;
    bool bad;
};

/* The next header line: its type and its number. */
static char take_header(struct cursor *in, long long *number, const char **line) {
    const char *lf = in->at < in->end ? memchr(in->at, '\n', (size_t)(in->end - in->at)) : NULL;
    if (!lf) {
        in->bad = true;
        return 0;
    }
    char type = *in->at;
    *line = in->at + 1;
    *number = kw_signed_digits(in->at + 1, lf);
    in->at = lf + 1;
    return type;
}

static size_t take_array(struct cursor *in) {
    long long count = 0;
    const char *line;
    char type = take_header(in, &count, &line);
    in->bad |= type != '*' || count < 0;
    return in->bad ? 0 : (size_t)count;
}

/* A string or a number, as text. */
static struct kw_arg take(struct cursor *in) {
    long long number = 0;
    const char *line = NULL;
    char type = take_header(in, &number, &line);
    if (in->bad) return (struct kw_arg){"", 0};
    if (type == ':' || type == '+') return (struct kw_arg){line, (size_t)(in->at - 2 - line)};
    if (type != '$' || number < 0 || in->end - in->at < 2 || in->end - in->at - 2 < number) {
        in->bad = true;
        return (struct kw_arg){"", 0};
    }
    struct kw_arg arg = {in->at, (size_t)number};
    in->at += number + 2;
    return arg;
}

static long long take_number(struct cursor *in) {
    struct kw_arg arg = take(in);
    return in->bad ? 0 : kw_signed_digits(arg.data, arg.data + arg.len);
}

/* Room for `count` items, if the rest of the reply may have so many. */
static size_t make_room(struct cursor *in, struct kw_across_answer *answer, size_t count) {
    if (count > (size_t)(in->end - in->at)) in->bad = true;
    if (in->bad) count = 0;
    answer->items = kw_calloc(count ? count : 1, sizeof(*answer->items));
    return count;
}

static void take_items(struct cursor *in, struct kw_across_answer *answer, size_t count, bool with_key) {
    count = make_room(in, answer, count);
    for (size_t i = 0; i < count && !in->bad; i++) {
        struct kw_across_item *item = &answer->items[answer->item_count++];
        if (with_key) item->key = take(in);
        struct kw_arg what = take(in);
        item->what = what.len ? *what.data : '=';
        item->expiry_ms = take_number(in);
        item->value = take(in);
    }
    answer->reply = (struct kw_arg){in->at, (size_t)(in->end - in->at)};
}

static void take_values(struct cursor *in, struct kw_across_answer *answer, size_t count) {
    count = make_room(in, answer, count);
    for (size_t i = 0; i < count && !in->bad; i++) {
        struct kw_across_item *item = &answer->items[answer->item_count++];
        item->value = take(in);
        item->expiry_ms = take_number(in);
    }
}

bool kw_across_is_passing(const char *text, size_t len) {
    static const char *const passing[] = {"-BUSY ",     "-LOADING ", "-CLUSTERDOWN ", "-MASTERDOWN ", "-READONLY ",
                                          "-TRYAGAIN ", "-MOVED ",   "-ASK ",         "-NOREPLICAS "};
    for (size_t i = 0; i < KW_ARRAY_LEN(passing); i++) {
        size_t n = strlen(passing[i]);
        if (len >= n && memcmp(text, passing[i], n) == 0) return true;
    }
    return false;
}

bool kw_across_lacks_script(const char *text, size_t len) {
    static const char begins[] = "-NOSCRIPT ";
    return len >= sizeof(begins) - 1 && memcmp(text, begins, sizeof(begins) - 1) == 0;
}

static const struct {
    const char *word;
    enum kw_across_said said;
} words[] = {
    {"OK", KW_SAID_OK},       {"READ", KW_SAID_READ}, {"BUSY", KW_SAID_BUSY},
    {"MOVED", KW_SAID_MOVED}, {"LATE", KW_SAID_LATE}, {"COMMIT", KW_SAID_COMMIT},
    {"ABORT", KW_SAID_ABORT}, {"NEED", KW_SAID_NEED}, {"HEAVY", KW_SAID_HEAVY},
};

static enum kw_across_said find_word(const struct kw_arg *word) {
    for (size_t i = 0; i < KW_ARRAY_LEN(words); i++) {
        if (word->len == strlen(words[i].word) && memcmp(word->data, words[i].word, word->len) == 0)
            return words[i].said;
    }
    return KW_SAID_ERROR;
}

void kw_across_read(char *text, size_t len, struct kw_across_answer *answer) {
    static const char odd[] = "-ERR Unexpected reply from a node during a cross-slot operation\r\n";
    struct cursor in = {text, text + len, false};
    *answer = (struct kw_across_answer){.text = text, .said = KW_SAID_ERROR, .reply = {text, len}};
    if (len && text[0] == '-') {
        if (kw_across_is_passing(text, len)) answer->said = KW_SAID_NOT_NOW;
        return;
    }
    size_t count = take_array(&in);
    struct kw_arg word = take(&in);
    answer->said = in.bad || !count ? KW_SAID_ERROR : find_word(&word);
    switch (answer->said) {
    case KW_SAID_OK:
        /* WORK says how many foreign keys there are; LOCK goes on with values, two words each. */
        if (count > 1 && in.at < in.end && *in.at == ':') {
            take_items(&in, answer, (size_t)take_number(&in), false);
        } else {
            take_values(&in, answer, (count - 1) / 2);
        }
        break;
    case KW_SAID_READ: take_items(&in, answer, (size_t)take_number(&in), false); break;
    case KW_SAID_COMMIT: take_items(&in, answer, (size_t)take_number(&in), true); break;
    case KW_SAID_BUSY:
        answer->key = take(&in);
        answer->lock = take(&in);
        break;
    case KW_SAID_NEED:
        answer->key = take(&in);
        count = make_room(&in, answer, count - 2);
        while (answer->item_count < count && !in.bad) answer->items[answer->item_count++].key = take(&in);
        break;
    case KW_SAID_HEAVY:
        answer->key = take(&in);
        answer->bytes = take_number(&in);
        break;
    case KW_SAID_LATE: answer->clock_ms = take_number(&in); break;
    default: break;
    }
    if (answer->said != KW_SAID_ERROR && !in.bad) return;
    answer->said = KW_SAID_ERROR;
    answer->reply = (struct kw_arg){odd, sizeof(odd) - 1};
}

void kw_across_read_sweep(const char *text, size_t len, const struct kw_across_found *found) {
    struct cursor in = {text, text + len, false};
    size_t slots = len && text[0] == '*' ? take_array(&in) : 0;
    struct kw_arg word = slots ? take(&in) : (struct kw_arg){"", 0};
    if (!in.bad && word.len == 6) found->evicts(found->ctx);
    for (size_t i = 1; i < slots && !in.bad; i++) {
        size_t parts = take_array(&in);
        unsigned slot = (unsigned)take_number(&in) % KW_SLOT_COUNT;
        size_t records = take_array(&in);
        for (size_t j = 0; j < records && !in.bad; j++) {
            struct kw_arg id = take(&in);
            if (in.bad) return;
            struct kw_across_old old = {.home_slot = (uint16_t)slot};
            snprintf(old.id, sizeof(old.id), "%.*s", (int)id.len, id.data);
            found->old(found->ctx, &old);
        }
        size_t locks = take_array(&in) / 2;
        for (size_t j = 0; j < locks && !in.bad; j++) {
            struct kw_across_old old = {.key = take(&in)};
            struct kw_arg lock = take(&in);
            if (!in.bad && kw_across_read_lock(&lock, &old)) found->old(found->ctx, &old);
        }
        struct kw_arg id = parts > 3 ? take(&in) : (struct kw_arg){0};
        if (id.data && !in.bad) found->shut(found->ctx, slot, &id);
    }
}
