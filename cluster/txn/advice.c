/* Aggregates cross-slot samples in a small mutex-protected table, and formats the KEYWAY ADVICE reply. */
#include "cluster/txn/advice.h"

#include <ctype.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"

enum { ROWS = 32, SEGMENT_MAX = 48, EXAMPLE_MAX = 100 };

struct row {
    char segment[SEGMENT_MAX + 1]; /* the common first segment, or empty */
    bool wide;                     /* keys with different second segments were used together */
    uint64_t commands;             /* 0 if the row is unused */
    uint64_t rejected, runs, us;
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

void kw_advice_sample_add(struct kw_advice_sample *sample, const struct kw_arg *key) {
    if (!key->data || key->len == 0) return; /* libraries pass "" for unused keys */
    if (!sample->first.data) {
        sample->first = *key;
        sample->common = key->len;
        return;
    }
    size_t same = 0;
    while (same < sample->common && same < key->len && key->data[same] == sample->first.data[same]) same++;
    if (same < sample->common || !sample->other.data) sample->other = *key;
    sample->common = same;
}

/* Returns the length of the keys' common first segment, or 0 if there is none or it would need quoting. */
static size_t segment_length(const struct kw_advice_sample *sample) {
    for (size_t len = 0; len < sample->common && len <= SEGMENT_MAX; len++) {
        char c = sample->first.data[len];
        if (c == ':') return len;
        if (!isalnum((unsigned char)c) && c != '-' && c != '_') break;
    }
    return 0;
}

static struct row *row_for(struct kw_advice *advice, const char *segment, size_t len) {
    struct row *victim = advice->rows;
    for (struct row *row = advice->rows; row < advice->rows + ROWS; row++) {
        if (row->commands && row->segment[len] == '\0' && memcmp(row->segment, segment, len) == 0) return row;
        if (row->commands < victim->commands) victim = row;
    }
    memset(victim, 0, sizeof(*victim));
    memcpy(victim->segment, segment, len);
    return victim;
}

static void keep_example(struct example *example, const struct kw_arg *name) {
    example->len = name->len < EXAMPLE_MAX ? name->len : EXAMPLE_MAX;
    memcpy(example->name, name->data, example->len);
}

void kw_advice_record(struct kw_advice *advice, const struct kw_advice_sample *sample) {
    if (!sample->other.data) return;
    size_t len = segment_length(sample);
    bool wide = !len || !memchr(sample->first.data + len + 1, ':', sample->common - len - 1);
    pthread_mutex_lock(&advice->lock);
    struct row *row = row_for(advice, sample->first.data, len);
    row->commands++;
    row->rejected += sample->runs == 0;
    row->runs += sample->runs;
    row->us += sample->us;
    if (wide || !row->wide) {
        keep_example(&row->examples[0], &sample->first);
        keep_example(&row->examples[1], &sample->other);
    }
    row->wide |= wide;
    pthread_mutex_unlock(&advice->lock);
}

/* ---- output */

static void print_row(const struct row *row, int resp, struct kw_str *out) {
    struct kw_str keys = {0}, command = {0}, pattern = {0}, migrate = {0};
    const char *effect;
    kw_str_printf(&keys, "%s%s*", row->segment, row->segment[0] ? ":" : "");
    if (!row->segment[0]) {
        kw_str_append_text(&command, "SELECT 1");
        effect = "databases 1 to 15 each keep all their keys on one shard; add /1 to the application's connection URL";
    } else {
        kw_str_printf(&pattern, row->wide ? "{%s}:*" : "%s:{*}:*", row->segment);
        kw_str_printf(&command, "KEYWAY FAMILY SET %s %s", row->segment, pattern.data);
        kw_str_printf(&migrate, "keyway-cli families set %s '%s'", row->segment, pattern.data);
        effect = row->wide ? "stores all of these keys on one shard"
                           : "stores keys with the same second segment on one shard";
    }
    kw_str_resp_map(out, resp, 9);
    kw_str_resp_named_text(out, "keys", keys.data);
    kw_str_resp_text(out, "example");
    kw_str_resp_array(out, 2);
    for (size_t i = 0; i < 2; i++) kw_str_resp_bulk(out, row->examples[i].name, row->examples[i].len);
    kw_str_resp_named_int(out, "commands", (long long)row->commands);
    kw_str_resp_named_int(out, "refused", (long long)row->rejected);
    kw_str_resp_named_int(out, "runs", (long long)row->runs);
    kw_str_resp_named_int(out, "total_us", (long long)row->us);
    kw_str_resp_named_text(out, "advice", command.data);
    kw_str_resp_named_text(out, "effect", effect);
    kw_str_resp_named_text(out, "migrate", migrate.data ? migrate.data : "");
    kw_str_deinit(&pattern);
    kw_str_deinit(&migrate);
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
