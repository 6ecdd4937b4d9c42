/*
 * A source that splits a multi-key command by slot, like a cluster client. It groups a request's elements into one
 * linked list per slot and sends a command for each list, in linear time.
 */
#include <string.h>

#include "base/alloc.h"
#include "bench/load/load.h"
#include "bench/load/sources.h"

enum { NONE = UINT16_MAX };

struct split {
    struct load_source source;
    char *name;                /* owned; the command name */
    struct load_frame element; /* the arguments of one element */
    unsigned argc;             /* arguments per element */
    unsigned times;
    uint64_t *items;               /* owned; the items of the current request */
    uint16_t *next;                /* owned; the next element in the same slot */
    uint16_t *slots;               /* owned; the slots of the current request */
    struct kw_str head;            /* the header of the command being built */
    uint16_t first[KW_SLOT_COUNT]; /* NONE between requests */
    uint16_t last[KW_SLOT_COUNT];
    uint16_t length[KW_SLOT_COUNT];
};

/* Generates a request's elements and groups them by slot, preserving their order. Returns the number of slots. */
static unsigned group_by_slot(struct split *split, struct load_generator *generator) {
    unsigned slots = 0;
    for (unsigned i = 0; i < split->times; i++) {
        split->items[i] = load_generator_next_item(generator);
        split->next[i] = NONE;
        load_frame_fill_item(&split->element, generator, split->items[i]);
        unsigned slot = kw_slot_of_key(load_frame_key(&split->element), split->element.key_len);
        if (split->first[slot] == NONE) {
            split->first[slot] = (uint16_t)i;
            split->length[slot] = 0;
            split->slots[slots++] = (uint16_t)slot;
        } else {
            split->next[split->last[slot]] = (uint16_t)i;
        }
        split->last[slot] = (uint16_t)i;
        split->length[slot]++;
    }
    return slots;
}

static void slot_send(struct split *split, struct load_run *run, struct load_client *client, unsigned slot,
                      uint32_t request) {
    load_frame_fill_item(&split->element, run->generator, split->items[split->first[slot]]);
    struct load_conn *conn = load_client_conn(run, client, &split->element);
    struct kw_str *head = &split->head;
    kw_str_clear(head);
    kw_str_resp_array(head, 1UL + (size_t)split->length[slot] * split->argc);
    kw_str_resp_text(head, split->name);
    if (!kw_outq_copy_try(&conn->out, run->pool, head->data, head->len, run->chunk_bytes)) load_die("out of memory");
    for (uint16_t i = split->first[slot]; i != NONE; i = split->next[i]) {
        load_frame_fill_item(&split->element, run->generator, split->items[i]);
        load_frame_append(&split->element, &conn->out, run->pool, run->chunk_bytes);
    }
    load_client_expect(client, conn, request);
    split->first[slot] = NONE;
}

static void request(struct load_source *source, struct load_run *run, struct load_client *client, uint32_t index) {
    struct split *split = KW_CONTAINER_OF(source, struct split, source);
    unsigned slots = group_by_slot(split, run->generator);
    for (unsigned i = 0; i < slots; i++) slot_send(split, run, client, split->slots[i], index);
}

static void split_free(struct load_source *source) {
    struct split *split = KW_CONTAINER_OF(source, struct split, source);
    load_frame_deinit(&split->element);
    kw_str_deinit(&split->head);
    kw_free(split->name);
    kw_free(split->items);
    kw_free(split->next);
    kw_free(split->slots);
    kw_free(split);
}

struct load_source *load_source_split(const char *command, const char *repeat, unsigned times,
                                      const struct load_value *value, const struct load_generator *generator) {
    KW_ASSERT(times < NONE);
    struct split *split = kw_calloc(1, sizeof(*split));
    split->source = (struct load_source){.request = request, .free = split_free};
    split->name = kw_strdup(command);
    split->times = times;
    split->argc = load_frame_args(&split->element, value, generator, repeat);
    split->source.bytes = load_frame_bytes(&split->element) * times;
    split->items = kw_calloc(times, sizeof(*split->items));
    split->next = kw_calloc(times, sizeof(*split->next));
    split->slots = kw_calloc(times, sizeof(*split->slots));
    memset(split->first, 0xff, sizeof(split->first));
    return &split->source;
}
