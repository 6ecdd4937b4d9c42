/* Each name that passes is copied into a table. */
#include "proxy/keyspace/name_list.h"

#include "base/alloc.h"
#include "proxy/core/reply_element.h"
#include "proxy/core/worker.h"

struct entry {
    struct kw_table_node node;
    char element[]; /* the name as a RESP bulk string */
};

/* Copies the next element, and returns its name. */
static struct kw_arg peek_name(const struct kw_outq *names, size_t len, struct entry *entry) {
    kw_outq_peek(names, entry->element, len);
    const char *name = (const char *)memchr(entry->element, '\n', len) + 1;
    size_t rest = len - (size_t)(name - entry->element);
    return (struct kw_arg){name, rest < 2 ? 0 : rest - 2};
}

size_t kw_name_list_filter(struct kw_name_list *list, struct kw_worker *worker, struct kw_outq *names, size_t count,
                           const struct kw_slot_set *slots) {
    struct kw_outq kept = {0};
    size_t left = 0;
    for (size_t len; count > 0 && (len = kw_reply_element_bytes(names)); count--) {
        struct entry *entry = kw_malloc(sizeof(*entry) + len);
        struct kw_arg name = peek_name(names, len, entry);
        bool is_selected = !slots || kw_slot_set_has(slots, kw_slot_of_key(name.data, name.len));
        kw_outq_consume(names, worker->pool, len);
        if (!is_selected || kw_table_find(&list->seen, name.data, name.len)) {
            kw_free(entry);
            continue;
        }

        kw_table_add(&list->seen, &entry->node, name.data, name.len);
        bool is_copied = kw_outq_copy_try(&kept, worker->pool, entry->element, len, 4096);
        KW_ASSERT(is_copied); /* as with the entry itself, a missing name would be a wrong reply */
        left++;
    }
    kw_outq_clear(names, worker->pool);
    kw_outq_splice(names, &kept);
    return left;
}

void kw_name_list_deinit(struct kw_name_list *list) {
    for (struct kw_table_node *node = kw_table_next(&list->seen, NULL), *next; node; node = next) {
        next = kw_table_next(&list->seen, node);
        kw_free(KW_CONTAINER_OF(node, struct entry, node));
    }
    kw_table_deinit(&list->seen);
}
