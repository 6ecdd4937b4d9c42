/* Parses and validates command arguments. No I/O. */
#include "meta/api/args.h"

#include "base/secret.h"
#include "meta/api/address.h"
#include "meta/api/reply.h"
#include "meta/machine/lock_prefix.h"

enum { ECHO_LEN_MAX = 128 };

bool kw_api_args_u64(const struct kw_arg *arg, uint64_t *out) {
    bool leading_zero = arg->len > 1 && arg->data[0] == '0';
    return !leading_zero && kw_arg_uint(*arg, UINT64_MAX, out);
}

bool kw_api_args_hex_id(const struct kw_arg *arg, unsigned char out[KW_REQUEST_ID_SIZE]) {
    unsigned char any = 0;
    if (arg->len != (size_t)KW_REQUEST_ID_SIZE * 2) return false;
    for (size_t i = 0; i < KW_REQUEST_ID_SIZE; i++) {
        int high = kw_arg_hex_digit(arg->data[i * 2]), low = kw_arg_hex_digit(arg->data[i * 2 + 1]);
        if (high < 0 || low < 0) return false;
        out[i] = (unsigned char)(high << 4 | low);
        any |= out[i];
    }
    return any != 0; /* all zeros means no ID */
}

bool kw_api_args_parse_u64(struct kw_api_call *call, const struct kw_arg *arg, uint64_t *value) {
    return kw_api_args_u64(arg, value) || KW_API_REJECT(call->out, "ERR value is not an integer or out of range");
}

bool kw_api_args_parse_number(struct kw_api_call *call, size_t index, uint64_t max, uint64_t *value) {
    KW_ASSERT(index < call->arg_count);
    return (kw_api_args_u64(&call->args[index], value) && *value <= max) || kw_api_reply_syntax_error(call);
}

bool kw_api_args_parse_flag(struct kw_api_call *call, size_t at, const char *keyword, bool *given) {
    *given = call->arg_count == at + 1 && kw_arg_is(&call->args[at], keyword);
    return call->arg_count == at + *given || kw_api_reply_syntax_error(call);
}

bool kw_api_args_parse_expect(struct kw_str *out, const struct kw_arg *args, size_t count, bool may_be_absent,
                              uint64_t *expect) {
    *expect = KW_EXPECT_ANY;
    if (count == 0) return true;
    if (count != 2 || !kw_arg_is(&args[0], "expect")) return KW_API_REJECT(out, "ERR syntax error");
    if (may_be_absent && kw_arg_is(&args[1], "absent")) {
        *expect = KW_EXPECT_ABSENT;
        return true;
    }
    if (kw_api_args_u64(&args[1], expect) && *expect != KW_EXPECT_ANY) return true;
    return KW_API_REJECT(out,
                         may_be_absent ? "ERR EXPECT requires a version or ABSENT" : "ERR EXPECT requires a version");
}

bool kw_api_args_find_table(struct kw_str *out, const struct kw_arg *arg, enum kw_meta_table *table) {
#define X(name, text, key, value, count) " " text
    static const char names[] = KW_META_TABLES(X);
#undef X
    *table = kw_meta_record_find_table(arg->data, arg->len);
    if (*table != KW_META_TABLE_COUNT) return true;
    return KW_API_REJECT(out, "ERR unknown table '%.*s'. Valid tables:%s", kw_api_args_echo_len(arg), arg->data, names);
}

bool kw_api_args_fit_table(struct kw_str *out, enum kw_meta_table table, const struct kw_arg *key,
                           const struct kw_arg *value) {
    KW_ASSERT((unsigned)table < KW_META_TABLE_COUNT);
    const struct kw_meta_table_limits *limits = &kw_meta_tables[table];
    if (key->len == 0) return KW_API_REJECT(out, "ERR the key must not be empty");
    if (key->len > limits->key_max) {
        return KW_API_REJECT(out, "ERR the key is too long (%zu bytes). The limit for table '%s' is %zu bytes",
                             key->len, limits->name, limits->key_max);
    }
    if (!value || value->len <= limits->value_max) return true;
    return KW_API_REJECT(out, "ERR the value is too long (%zu bytes). The limit for table '%s' is %zu bytes",
                         value->len, limits->name, limits->value_max);
}

bool kw_api_args_check_cluster_setting(struct kw_str *out, const struct kw_arg *name) {
    /* Every member would take the record for data that it cannot run, and stop. */
    if (kw_arg_is(name, KW_LOCK_PREFIX_SETTING))
        return KW_API_REJECT(out, "ERR the name '" KW_LOCK_PREFIX_SETTING "' is reserved");
    if (!kw_secret_name(name->data, name->len)) return true;
    return KW_API_REJECT(out,
                         "ERR '%.*s' is a secret and cannot be stored as a cluster-wide setting. Set it on each proxy",
                         kw_api_args_echo_len(name), name->data);
}

int kw_api_args_find_node(struct kw_api_call *call, const struct kw_map *map, const struct kw_arg *name) {
    for (unsigned i = 0; i < map->node_count; i++) {
        if (kw_arg_is(name, map->nodes[i].id) || kw_arg_is(name, kw_api_address_of_node(&map->nodes[i]).text))
            return (int)i;
    }
    kw_str_resp_error(call->out, "ERR no such node '%.*s'. KEYWAY NODES lists the IDs and addresses",
                      kw_api_args_echo_len(name), name->data);
    return -1;
}

int kw_api_args_echo_len(const struct kw_arg *arg) {
    return (int)(arg->len < ECHO_LEN_MAX ? arg->len : ECHO_LEN_MAX);
}
