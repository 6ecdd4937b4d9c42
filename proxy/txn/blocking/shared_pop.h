/*
 * Pops for several strict clients in one transaction, which locks the keys that they skip. If they have the same
 * command, that runs once with a COUNT, and each client gets one of its elements. Call these functions on the worker's
 * thread.
 */
#pragma once

#include <sys/queue.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_request;
struct kw_worker;

/* One client's part. It must stay valid until `on_reply` has been called. */
struct kw_shared_pop_member {
    STAILQ_ENTRY(kw_shared_pop_member) entry;
    struct kw_request *client; /* borrowed */
    /* Gets the reply to the client's own command, and may modify it. NULL means that it has not run. */
    void (*on_reply)(struct kw_shared_pop_member *member, struct kw_str *reply);
};

/* A pop that takes effect only if the keys that it skips are missing. All of it is borrowed. */
struct kw_shared_pop_command {
    const struct kw_arg *argv, *skipped;
    size_t argc, skipped_count;
};

/* Initialize it with zeros. It is empty whenever no member is left. */
struct kw_shared_pops {
    LIST_HEAD(, kw_shared_pop) all;
    size_t element_bytes; /* the average size in the last reply, or 0 */
};

/*
 * Adds a client to the next transaction with this command, which is LMPOP or ZMPOP without COUNT. Returns false if the
 * client must try again after the current transaction. Copies the command.
 */
bool kw_shared_pop_join(struct kw_shared_pops *pops, struct kw_shared_pop_member *member,
                        const struct kw_shared_pop_command *command);

/* Starts the transactions that clients have joined. */
void kw_shared_pop_start_all(struct kw_shared_pops *pops, struct kw_worker *worker);
