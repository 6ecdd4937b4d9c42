/* The time is this proxy's own, because the one in an ID is that of another host. */
#include "proxy/core/token_holder.h"

#include <pthread.h>
#include <stdio.h>

#include "base/warning.h"
#include "cluster/txn/wire/id.h"

enum { SECOND_US = 1000 * 1000, REPORT_TTL_US = 2 * SECOND_US, WARN_AFTER_US = 5 * SECOND_US };

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct {
    char id[KW_TXN_ID_SIZE];
    uint64_t first_us, last_us; /* of its reports */
} holder;

void kw_token_holder_note(struct kw_arg id, uint64_t now_us) {
    pthread_mutex_lock(&lock);
    if (!kw_arg_is(&id, holder.id)) {
        (void)snprintf(holder.id, sizeof(holder.id), "%.*s", (int)id.len, id.data);
        holder.first_us = now_us;
    }
    holder.last_us = now_us;
    bool is_long = now_us >= holder.first_us + WARN_AFTER_US;
    pthread_mutex_unlock(&lock);
    if (is_long)
        kw_warning_ongoing("scripts", 0,
                           "One script has held the token for a long time. Other scripts that need it wait. Run "
                           "`keyway-cli transactions list`.");
}

uint64_t kw_token_holder_seconds(uint64_t now_us) {
    pthread_mutex_lock(&lock);
    uint64_t held_us = now_us < holder.last_us + REPORT_TTL_US ? holder.last_us - holder.first_us : 0;
    pthread_mutex_unlock(&lock);
    return held_us / SECOND_US;
}
