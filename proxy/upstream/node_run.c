/*
 * Identifies the process behind a link. A SCAN cursor is valid only in the process that returned it, and a restarted
 * node keeps its address and ID but has a new run_id.
 */
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "base/resp/reader.h"
#include "proxy/upstream/link.h"

enum { DIGITS = 8, UNKNOWN_RUN_ID = 1 };

static void on_reply(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    static const char field[] = "\nrun_id:";
    char digits[DIGITS + 1] = "";
    const char *at = memmem(text, len, field, sizeof(field) - 1);
    if (!at && kw_resp_is_error(text, len, "BUSY")) return;
    if (at && text + len >= at + sizeof(field) - 1 + DIGITS) memcpy(digits, at + sizeof(field) - 1, DIGITS);
    /* A node that reports no run_id is always treated as the same process. */
    uint32_t run = (uint32_t)strtoul(digits, NULL, 16);
    link->run = run ? run : UNKNOWN_RUN_ID;
}

int kw_link_query_run_id(struct kw_link *link) {
    static const struct kw_reply_handler handler = {.reply = on_reply};
    return link->run ? 0 : kw_link_send_command(link, &handler, "INFO server");
}
