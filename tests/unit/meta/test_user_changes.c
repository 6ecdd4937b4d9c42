/* Changes of single ACL users, from one proxy's edit through the state machine to the other proxies. */
#include "base/error.h"
#include "cluster/acl/user_change.h"
#include "cluster/acl/users.h"
#include "meta/state/user_log.h"
#include "tests/unit/meta/next_record.h"

enum { SEEDS = 20, STEPS = 60, NAMES = 12, PROXIES = 3 };

static const struct kw_acl_context own = {.requirepass = "word"};
static const struct kw_acl_context shared = {.requirepass = "word", .any_name = true, .shared = true};

static uint64_t random_state;

static unsigned pick(unsigned below) {
    random_state = random_state * 6364136223846793005U + 1442695040888963407U;
    return (unsigned)(random_state >> 33) % below;
}

static struct kw_arg arg_of(const struct kw_str *text) {
    return (struct kw_arg){text->len ? text->data : "", text->len};
}

static struct kw_meta_state *service_new(unsigned level) {
    unsigned char value[KW_LEVEL_VALUE];
    struct kw_meta_state *meta = kw_meta_state_new();
    struct kw_meta_record raise = kw_meta_record_level(value, level);
    if (level > 1) assert_int_equal(next(meta, &raise).code, 0);
    return meta;
}

static struct kw_meta_record_result change(struct kw_meta_state *meta, struct kw_arg text, uint64_t expect) {
    return next(meta, &(struct kw_meta_record){
                          .type = KW_META_RECORD_USERS, .expect = expect, .value = text.data, .value_len = text.len});
}

static uint64_t put_all(struct kw_meta_state *meta, struct kw_arg text) {
    struct kw_meta_record record = kw_meta_record_write(KW_META_USERS, kw_arg_of(KW_USERS_KEY), &text, KW_EXPECT_ANY);
    return next(meta, &record).version;
}

static struct kw_arg stored_text(const struct kw_meta_state *meta) {
    return kw_meta_state_value(meta, KW_META_USERS, KW_USERS_KEY);
}

static struct kw_users *parse(struct kw_arg text) {
    struct kw_str errors = {0};
    struct kw_users *users = kw_users_parse(&text, "users", &shared, &errors);
    assert_non_null(users);
    kw_str_deinit(&errors);
    return users;
}

static void assert_users(const struct kw_users *users, const struct kw_str *expected) {
    struct kw_str text = {0};
    kw_users_describe(users, KW_FORM_SHARED, &text);
    assert_string_equal(text.data, expected->data);
    kw_str_deinit(&text);
}

/* ---- The state machine */

static void test_needs_level_2(void **state KW_UNUSED) {
    struct kw_meta_state *meta = service_new(1);
    uint64_t version = put_all(meta, kw_arg_of("user ann\n"));
    assert_int_equal(change(meta, kw_arg_of("delete ann\n"), version).code, KW_EINVALID);
    assert_true(kw_arg_equals(stored_text(meta), "user ann\n"));
    kw_meta_state_free(meta);
}

static void test_rejected_change_has_no_effect(void **state KW_UNUSED) {
    static const char *const invalid[] = {"delete default\n", "user ann on\ndelete ann\n", "users ann\n", "\n",
                                          "user bob\n# ann\n"};
    struct kw_meta_state *meta = service_new(2);
    struct kw_str text = {0};
    uint64_t version = put_all(meta, kw_arg_of("user ann\n"));
    for (size_t i = 0; i < KW_ARRAY_LEN(invalid); i++)
        assert_int_equal(change(meta, kw_arg_of(invalid[i]), version).code, KW_EINVALID);
    assert_int_equal(change(meta, kw_arg_of("user bob\n"), version + 1).code, KW_ECONFLICT);
    for (unsigned i = 0; i <= KW_USER_CHANGE_MAX; i++) kw_str_printf(&text, "user u%u\n", i);
    assert_int_equal(change(meta, arg_of(&text), version).code, KW_EINVALID);

    kw_str_clear(&text);
    kw_str_append_text(&text, "user bob ~");
    while (text.len < kw_meta_tables[KW_META_USERS].value_max - 1) kw_str_append(&text, "x", 1);
    assert_int_equal(change(meta, arg_of(&text), version).code, KW_ELIMIT);
    assert_true(kw_arg_equals(stored_text(meta), "user ann\n"));
    assert_int_equal(kw_meta_state_version(meta, KW_META_USERS, KW_USERS_KEY), version);
    kw_str_deinit(&text);
    kw_meta_state_free(meta);
}

static void test_finds_users_in_a_file_that_an_operator_wrote(void **state KW_UNUSED) {
    struct kw_meta_state *meta = service_new(2);
    uint64_t version = put_all(meta, kw_arg_of("# ann\r\n  user ann on\r\nuser anna\nuser bob\t"));
    assert_int_equal(change(meta, kw_arg_of("user ann off\ndelete bob"), version).code, 0);
    assert_true(kw_arg_equals(stored_text(meta), "# ann\nuser anna\nuser ann off\n"));
    kw_meta_state_free(meta);
}

static void test_log_keeps_only_the_latest_changes(void **state KW_UNUSED) {
    enum { COUNT = 20000 };
    struct kw_user_log log = {0};
    struct kw_str out = {0};
    for (uint64_t version = 1; version < COUNT; version++)
        kw_user_log_add(&log, version, version + 1, kw_arg_of("delete ann"));
    assert_in_range(log.changes.len, KW_USER_LOG_BYTES_MAX / 4, KW_USER_LOG_BYTES_MAX + 100);
    assert_false(kw_user_log_read(&log, 1, COUNT, &out));
    assert_false(kw_user_log_read(&log, COUNT - 2, COUNT + 1, &out));
    assert_true(kw_user_log_read(&log, COUNT - 2, COUNT, &out));
    assert_string_equal(out.data, "delete ann\ndelete ann\n");
    kw_str_deinit(&out);
    kw_user_log_deinit(&log);
}

/* ---- Random changes */

struct proxy {
    struct kw_users *users; /* owned reference */
    uint64_t version;
};

static void adopt(struct proxy *proxy, struct kw_users *users, uint64_t version) {
    kw_users_inherit_quotas(users, proxy->users);
    for (size_t i = 0; i < users->count; i++) {
        const struct kw_user *before = kw_users_find_same(proxy->users, users->list[i]);
        if (before) assert_ptr_equal(before->quota, users->list[i]->quota);
    }
    kw_users_unref(proxy->users);
    *proxy = (struct proxy){users, version};
}

/* Returns true if the service had the changes that the proxy lacked. */
static bool catch_up(struct proxy *proxy, const struct kw_meta_state *meta) {
    struct kw_str changes = {0}, errors = {0};
    uint64_t version = kw_meta_state_version(meta, KW_META_USERS, KW_USERS_KEY);
    bool has_changes = kw_user_log_read(kw_meta_state_user_log(meta), proxy->version, version, &changes);
    struct kw_users *users = has_changes ? kw_users_copy(proxy->users, &own) : parse(stored_text(meta));
    assert_true(kw_users_apply_changes(users, arg_of(&changes), &shared, &errors));
    adopt(proxy, users, version);
    kw_str_deinit(&changes);
    kw_str_deinit(&errors);
    return has_changes;
}

static void edit(struct kw_users *users) {
    static const char *const names[NAMES] = {"default", "",  "a",        "ab",      "b", "delete",
                                             "user",    "#", "\xc3\xa4", "Default", "z", "zz"};
    static const char *const rules[] = {
        "on", "off", ">pw", "reset", "(~key:* +set)", "+@read", "(+get ~a)", "max-requests=5", "durable=1", ""};
    struct kw_arg name = kw_arg_of(names[pick(NAMES)]), rule = kw_arg_of(rules[pick(KW_ARRAY_LEN(rules))]);
    struct kw_acl_error error;
    if (pick(4) == 0 && !kw_arg_equals(name, KW_DEFAULT_USER)) {
        (void)kw_users_remove(users, &name);
    } else {
        assert_true(kw_user_apply(kw_users_add(users, &name, &own), &rule, 1, &own, &error));
    }
}

/* Edits the users on an up-to-date proxy, and stores them. Sets `expected` to their text. */
static void change_on(struct proxy *proxy, struct kw_meta_state *meta, struct kw_str *expected) {
    struct kw_users *users = kw_users_copy(proxy->users, &own);
    struct kw_str text = {0};
    unsigned edits = 1 + pick(3), lines = 0;
    for (unsigned i = 0; i < edits; i++) edit(users);
    assert_users(proxy->users, expected); /* the workers still read this set */

    kw_str_clear(expected);
    kw_users_describe(users, KW_FORM_SHARED, expected);
    assert_true(kw_users_describe_change(users, proxy->users, &text));
    for (size_t i = 0; i < text.len; i++) lines += text.data[i] == '\n';
    assert_in_range(lines, 0, edits);
    uint64_t version = pick(10) ? change(meta, arg_of(&text), proxy->version).version : put_all(meta, arg_of(expected));
    assert_true(version > proxy->version);
    adopt(proxy, users, version);
    kw_str_deinit(&text);
}

static void test_every_proxy_gets_the_same_users(void **state KW_UNUSED) {
    unsigned partial_reads = 0, full_reads = 0;
    for (unsigned seed = 1; seed <= SEEDS; seed++) {
        struct kw_meta_state *meta = service_new(2);
        struct proxy proxies[PROXIES];
        struct kw_str expected = {0};
        random_state = seed;
        uint64_t version = put_all(meta, kw_arg_of(""));
        for (size_t i = 0; i < PROXIES; i++) proxies[i] = (struct proxy){parse(stored_text(meta)), version};
        kw_users_describe(proxies[0].users, KW_FORM_SHARED, &expected);
        for (unsigned step = 0; step < STEPS; step++) {
            struct proxy *proxy = &proxies[pick(PROXIES)];
            *(catch_up(proxy, meta) ? &partial_reads : &full_reads) += 1;
            assert_users(proxy->users, &expected);
            change_on(proxy, meta, &expected);

            struct kw_users *started = parse(stored_text(meta));
            assert_users(started, &expected);
            kw_users_unref(started);
        }
        for (size_t i = 0; i < PROXIES; i++) kw_users_unref(proxies[i].users);
        kw_str_deinit(&expected);
        kw_meta_state_free(meta);
    }
    assert_true(partial_reads > full_reads && full_reads > 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_needs_level_2),
        cmocka_unit_test(test_rejected_change_has_no_effect),
        cmocka_unit_test(test_finds_users_in_a_file_that_an_operator_wrote),
        cmocka_unit_test(test_log_keeps_only_the_latest_changes),
        cmocka_unit_test(test_every_proxy_gets_the_same_users),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
