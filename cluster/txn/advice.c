/* See advice.h. */
#include "cluster/txn/advice.h"

#include <ctype.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"

enum { ROWS = 32, WORD_MAX = 48, EXAMPLE_MAX = 100 };

struct row {
    char word[WORD_MAX + 1]; /* "": the names have nothing in common */
    bool wide;               /* some have met whose second words differ */
    uint64_t commands;       /* 0: the row is free */
    uint64_t refused, runs, us;
    struct example {
        char name[EXAMPLE_MAX];
        size_t len;
    } examples[2];
};

struct kw_advice {
    pthread_mutex_t lock;
    struct row rows[ROWS];
};

struct kw_advice *kw_advice_new(void) {
    struct kw_advice *advice = kw_calloc(1, sizeof(*advice));
    pthread_mutex_init(&advice->lock, NULL);
    return advice;
}

void kw_advice_free(struct kw_advice *advice) {
    pthread_mutex_destroy(&advice->lock);
    kw_free(advice);
}

void kw_advice_reset(struct kw_advice *advice) {
    pthread_mutex_lock(&advice->lock);
    memset(advice->rows, 0, sizeof(advice->rows));
    pthread_mutex_unlock(&advice->lock);
}

/* ---- counting */

void kw_meeting_add(struct kw_meeting *meeting, const struct kw_arg *key) {
    if (!key->data || key->len == 0) return; /* libraries give the empty name for a key that they do not need */
    if (!meeting->first.data) {
        meeting->first = *key;
        meeting->common = key->len;
        return;
    }
    size_t same = 0;
    while (same < meeting->common && same < key->len && key->data[same] == meeting->first.data[same]) same++;
    if (same < meeting->common || !meeting->other.data) meeting->other = *key;
    meeting->common = same;
}

/* Of the word that all names begin with, if it can stand in a command as it is; else 0. */
static size_t word_length(const struct kw_meeting *meeting) {
    for (size_t len = 0; len < meeting->common && len <= WORD_MAX; len++) {
        char c = meeting->first.data[len];
        if (c == ':') return len;
        if (!isalnum((unsigned char)c) && c != '-' && c != '_') break;
    }
    return 0;
}

static struct row *row_for(struct kw_advice *advice, const char *word, size_t len) {
    struct row *least = advice->rows;
    for (struct row *row = advice->rows; row < advice->rows + ROWS; row++) {
        if (row->commands && row->word[len] == '\0' && memcmp(row->word, word, len) == 0) return row;
        if (row->commands < least->commands) least = row;
    }
    memset(least, 0, sizeof(*least));
    memcpy(least->word, word, len);
    return least;
}

static void keep_example(struct example *example, const struct kw_arg *name) {
    example->len = name->len < EXAMPLE_MAX ? name->len : EXAMPLE_MAX;
    memcpy(example->name, name->data, example->len);
}

void kw_advice_note(struct kw_advice *advice, const struct kw_meeting *meeting) {
    if (!meeting->other.data) return;
    size_t len = word_length(meeting);
    bool wide = !len || !memchr(meeting->first.data + len + 1, ':', meeting->common - len - 1);
    pthread_mutex_lock(&advice->lock);
    struct row *row = row_for(advice, meeting->first.data, len);
    row->commands++;
    row->refused += meeting->runs == 0;
    row->runs += meeting->runs;
    row->us += meeting->us;
    if (wide || !row->wide) {
        keep_example(&row->examples[0], &meeting->first);
        keep_example(&row->examples[1], &meeting->other);
    }
    row->wide |= wide;
    pthread_mutex_unlock(&advice->lock);
}

/* ---- telling */

static void print_row(const struct row *row, int resp, struct kw_str *out) {
    struct kw_str keys = {0}, command = {0};
    const char *effect;
    kw_str_printf(&keys, "%s%s*", row->word, row->word[0] ? ":" : "");
    if (!row->word[0]) {
        kw_str_append_text(&command, "SELECT 1");
        effect = "databases 1 to 15 each keep all their keys on one shard; add /1 to the application's connection URL";
    } else if (row->wide) {
        kw_str_printf(&command, "KEYWAY FAMILY SET %s {%s}:*", row->word, row->word);
        effect = "stores all of these keys on one shard; define the family before writing its first key";
    } else {
        kw_str_printf(&command, "KEYWAY FAMILY SET %s %s:{*}:*", row->word, row->word);
        effect =
            "stores keys with the same second segment on one shard; define the family before writing its first key";
    }
    kw_str_resp_map(out, resp, 8);
    kw_str_resp_text(out, "keys");
    kw_str_resp_text(out, keys.data);
    kw_str_resp_text(out, "example");
    kw_str_resp_array(out, 2);
    for (size_t i = 0; i < 2; i++) kw_str_resp_bulk(out, row->examples[i].name, row->examples[i].len);
    kw_str_resp_named_int(out, "commands", (long long)row->commands);
    kw_str_resp_named_int(out, "refused", (long long)row->refused);
    kw_str_resp_named_int(out, "runs", (long long)row->runs);
    kw_str_resp_named_int(out, "total_us", (long long)row->us);
    kw_str_resp_text(out, "advice");
    kw_str_resp_text(out, command.data);
    kw_str_resp_text(out, "effect");
    kw_str_resp_text(out, effect);
    kw_str_deinit(&keys);
    kw_str_deinit(&command);
}

static int most_used_first(const void *a, const void *b) {
    const struct row *one = a, *other = b;
    return (one->commands < other->commands) - (one->commands > other->commands);
}

void kw_advice_print(struct kw_advice *advice, int resp, struct kw_str *out) {
    size_t count = 0;
    pthread_mutex_lock(&advice->lock);
    qsort(advice->rows, ROWS, sizeof(advice->rows[0]), most_used_first);
    while (count < ROWS && advice->rows[count].commands) count++;
    kw_str_resp_array(out, count);
    for (size_t i = 0; i < count; i++) print_row(&advice->rows[i], resp, out);
    pthread_mutex_unlock(&advice->lock);
}
