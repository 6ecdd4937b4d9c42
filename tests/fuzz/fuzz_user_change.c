/*
 * Fuzzes the changes of ACL users. The input is an aclfile, a NUL byte and a change. The metadata service applies the
 * change to the text, and a running proxy to its parsed users. A proxy that starts must end up with the same users.
 */
#include <stdint.h>
#include <string.h>

#include "cluster/acl/user_change.h"
#include "cluster/acl/users.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static const struct kw_acl_context context = {.requirepass = "word", .any_name = true, .shared = true};

/* A user without an `id=` rule gets a random ID, so this compares the form without it. */
static void assert_same(const struct kw_users *running, const struct kw_users *started) {
    struct kw_str first = {0}, second = {0};
    kw_users_describe(running, KW_FORM_FILE, &first);
    kw_users_describe(started, KW_FORM_FILE, &second);
    KW_ASSERT(strcmp(first.data, second.data) == 0);
    kw_str_deinit(&first);
    kw_str_deinit(&second);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct kw_arg change = {(const char *)data, size};
    if (size == 0) return 0;
    const struct kw_arg file = kw_arg_cut(&change, '\0');
    struct kw_str errors = {0}, text = {0};
    struct kw_users *before = kw_users_parse(&file, "file", &context, &errors);
    struct kw_users *running = before ? kw_users_copy(before, &context) : NULL;
    bool is_applied = running && kw_users_apply_changes(running, change, &context, &errors);

    if (kw_user_change_is_valid(change)) {
        kw_user_change_apply(file, change, &text);
        struct kw_users *started = kw_users_parse(&(struct kw_arg){text.data, text.len}, "stored", &context, &errors);
        KW_ASSERT(!before || is_applied == (started != NULL));
        if (is_applied) assert_same(running, started);
        kw_users_unref(started);
    }
    kw_users_unref(running);
    kw_users_unref(before);
    kw_str_deinit(&text);
    kw_str_deinit(&errors);
    return 0;
}
