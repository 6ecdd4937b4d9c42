/* Sends the commands for the ACL users record, and turns failures into client errors (NOQUORUM, INDOUBT). */
#include "proxy/meta/users.h"

#include <stdio.h>
#include <string.h>

#include <hiredis/hiredis.h>

#include "base/error.h"
#include "base/random.h"
#include "base/resp/reader.h"
#include "proxy/meta/overrides.h"
#include "proxy/meta/sync.h"

static const char key[] = "of-all-proxies";
static const char no_leader[] =
    "NOQUORUM Cannot change users because no metadata leader is reachable. No changes were made. Try again.";

static void on_read(void *ctx, int err, const char *reply, size_t len) {
    static const char no_table[] = "-ERR there is no table"; /* from a service version without ACL users */
    struct kw_users_record *record = ctx;
    redisReply *page = err ? NULL : kw_overrides_parse_scan(reply, len);
    if (!page && (err || len < sizeof(no_table) || memcmp(reply, no_table, sizeof(no_table) - 1) != 0)) {
        record->read(record, NULL, no_leader);
        return;
    }
    struct kw_arg text = {NULL, 0};
    uint64_t before = record->version;
    record->version = 0;
    for (size_t i = 0; page && i < page->element[1]->elements; i += 3) {
        redisReply *const *item = page->element[1]->element + i;
        if (strcmp(item[0]->str, key) != 0) continue;
        text = (struct kw_arg){item[1]->str, item[1]->len};
        record->version = (uint64_t)item[2]->integer;
    }
    record->read(record, text.data && record->version != before ? &text : NULL, NULL);
    if (page) freeReplyObject(page);
}

void kw_users_record_read(struct kw_users_record *record, struct kw_meta_sync *sync) {
    int err = kw_meta_client_command(kw_meta_sync_client(sync), on_read, record, "KEYWAY LINEAR SCAN users 0");
    if (err) on_read(record, err, NULL, 0);
}

static void on_written(void *ctx, int err, const char *reply, size_t len) {
    struct kw_users_record *record = ctx;
    char error[256];
    if (err == KW_EUNREACHABLE) {
        record->written(record, err, no_leader);
    } else if (err == KW_ELIMIT) {
        record->written(record, err,
                        "ERR The ACL rules of all users would exceed the 1 MB limit. No changes were made.");
    } else if (err) {
        record->written(record, err,
                        "INDOUBT The metadata service timed out. The change may or may not have been applied.");
    } else if (reply[0] == ':') {
        record->version = kw_digits(reply + 1, reply + len);
        record->written(record, 0, NULL);
    } else {
        snprintf(error, sizeof(error), "%.*s", (int)len - 3, reply + 1);
        record->written(record, kw_resp_is_error(reply, len, "CONFLICT") ? KW_ECONFLICT : KW_EINVALID, error);
    }
}

void kw_users_record_write(struct kw_users_record *record, struct kw_meta_sync *sync, const struct kw_str *text) {
    char id[KW_REQUEST_ID_TEXT], expect[24] = "ABSENT";
    kw_random_hex(id, sizeof(id));
    if (record->version) snprintf(expect, sizeof(expect), "%llu", (unsigned long long)record->version);
    int err = kw_meta_client_command(kw_meta_sync_client(sync), on_written, record,
                                     "KEYWAY ID %s PUT users %s %s EXPECT %s", id, key, text->data, expect);
    if (err) on_written(record, err, NULL, 0);
}
