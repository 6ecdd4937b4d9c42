/* The distinct keys of an operation. A script can use thousands, so they have an index. */
#include "cli/assess/operation.h"

#include <stdio.h>

#include "base/alloc.h"

void kw_operation_clear(struct kw_operation *operation) {
    for (struct kw_operation_key *key = operation->first, *next; key; key = next) {
        next = key->next;
        kw_free(key);
    }
    kw_table_deinit(&operation->keys);
    *operation = (struct kw_operation){0};
}

static struct kw_operation_key *new_key(unsigned database, struct kw_arg name, unsigned uses) {
    enum { NUMBER_SIZE = sizeof("4294967295 ") };
    struct kw_operation_key *key = kw_malloc(sizeof(*key) + NUMBER_SIZE + name.len);
    char *id = (char *)(key + 1);
    size_t at = (size_t)snprintf(id, NUMBER_SIZE, "%u ", database);
    memcpy(id + at, name.data, name.len);
    *key = (struct kw_operation_key){
        .database = database, .uses = uses, .id = {id, at + name.len}, .name = {id + at, name.len}};
    return key;
}

void kw_operation_add_key(struct kw_operation *operation, unsigned database, struct kw_arg name, unsigned uses) {
    struct kw_operation_key *key = new_key(database, name, uses);
    struct kw_table_node *known = kw_table_find(&operation->keys, key->id.data, key->id.len);
    if (known) {
        KW_CONTAINER_OF(known, struct kw_operation_key, node)->uses |= uses;
        kw_free(key);
        return;
    }
    kw_table_add(&operation->keys, &key->node, key->id.data, key->id.len);
    if (operation->last)
        operation->last->next = key;
    else
        operation->first = key;
    operation->last = key;
}
