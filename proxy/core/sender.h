/* Identifies a client in the reports about errors and slow commands. Call it on the client's worker. */
#pragma once

#include "base/net/address.h"
#include "base/str.h"

struct kw_pipeline;

/* All zeros means unknown. */
struct kw_sender {
    uint64_t id;
    char name[64]; /* printable */
    union kw_address address;
};

/* Replaces the sender, unless `pipeline` is NULL. Another client costs a system call. */
void kw_sender_set(struct kw_sender *sender, const struct kw_pipeline *pipeline);

enum { KW_SENDER_FIELDS = 2 };
/* Appends that many map entries. */
void kw_sender_print(const struct kw_sender *sender, struct kw_str *out);
