/* Edits and compares the digests in the default user's list of passwords. */
#include "cluster/acl/shared_password.h"

#include <string.h>

struct digest {
    char text[KW_SHA256_HEX + 1];
};

static struct digest digest_of(const char *password) {
    struct digest digest;
    kw_digest_sha256_hex(password, strlen(password), digest.text);
    return digest;
}

bool kw_shared_password_exists(const struct kw_user *user) {
    return !user->by_requirepass && user->passwords.count > 0;
}

static struct digest last_digest(const struct kw_user *user) {
    struct digest digest = {""};
    KW_ASSERT(kw_shared_password_exists(user));
    memcpy(digest.text, user->passwords.items[user->passwords.count - 1].text, KW_SHA256_HEX);
    return digest;
}

static bool is_last(const struct kw_user *user, const char *password) {
    return strcmp(digest_of(password).text, last_digest(user).text) == 0;
}

static void store(struct kw_user *user, struct digest last, const char *also) {
    KW_ASSERT(kw_user_is_default(user));
    kw_acl_list_clear(&user->passwords);
    if (also[0]) kw_acl_list_add(&user->passwords, digest_of(also).text, KW_SHA256_HEX);
    kw_acl_list_add(&user->passwords, last.text, KW_SHA256_HEX);
    user->nopass = user->by_requirepass = false;
}

void kw_shared_password_set(struct kw_user *user, const char *password, const char *also) {
    KW_ASSERT(password[0]);
    store(user, digest_of(password), also);
}

void kw_shared_password_set_also(struct kw_user *user, const char *also) {
    if (kw_shared_password_exists(user)) store(user, last_digest(user), also);
}

void kw_shared_password_inherit(struct kw_user *user, const struct kw_user *previous) {
    if (!user->by_requirepass || !kw_shared_password_exists(previous)) return;
    kw_acl_list_clear(&user->passwords);
    for (size_t i = 0; i < previous->passwords.count; i++)
        kw_acl_list_add(&user->passwords, previous->passwords.items[i].text, KW_SHA256_HEX);
    user->nopass = user->by_requirepass = false;
}

bool kw_shared_password_is_rotated_by(const struct kw_user *user, const char *password, const char *also) {
    if (!password[0] || !kw_shared_password_exists(user)) return false;
    bool is_stored = kw_acl_list_find(&user->passwords, digest_of(password).text, KW_SHA256_HEX) != NULL;
    bool begins_rotation = also[0] && is_last(user, also) && !is_stored;
    bool ends_rotation = !also[0] && user->passwords.count == 2 && is_last(user, password);
    return begins_rotation || ends_rotation;
}
