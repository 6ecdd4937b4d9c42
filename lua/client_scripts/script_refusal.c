/* Knows the database of a SELECT only if that is a literal or an element of ARGV. */
#include "lua/client_scripts/script_refusal.h"

#include "base/database_tags.h"

enum { ARGUMENTS_MAX = 64 };

/* The take_*() functions advance the scan only if they return true. */

static bool take_word(struct kw_lua_scan *scan, const char *word) {
    struct kw_lua_scan ahead = *scan;
    struct kw_lua_token token = kw_lua_token_next_whole(&ahead);
    if (!kw_lua_token_is(&token, word)) return false;
    *scan = ahead;
    return true;
}

/* Takes an integer from `min` to `max`, with or without quotes. */
static bool take_integer(struct kw_lua_scan *scan, long long min, long long max, long long *number) {
    struct kw_lua_scan ahead = *scan;
    struct kw_lua_token token = kw_lua_token_next_whole(&ahead);
    if (!kw_arg_int(&(struct kw_arg){token.data, token.len}, number) || *number < min || *number > max) return false;
    *scan = ahead;
    return true;
}

/* Returns false if the database is unknown. */
static bool add_database(struct kw_script_refusal *refusal, struct kw_lua_scan scan) {
    long long number;
    (void)kw_lua_token_next_whole(&scan); /* the command's name */
    if (!take_word(&scan, ",")) return false;
    if (take_word(&scan, "tonumber") && !take_word(&scan, "(")) return false;
    if (take_integer(&scan, 0, KW_LAST_DATABASE, &number)) {
        refusal->selected_databases |= (uint16_t)(1U << number);
        return take_word(&scan, ")");
    }
    bool is_argument = take_word(&scan, "ARGV") && take_word(&scan, "[");
    if (!is_argument || !take_integer(&scan, 1, ARGUMENTS_MAX, &number)) return false;
    refusal->selected_arguments |= UINT64_C(1) << (number - 1);
    return take_word(&scan, "]") && take_word(&scan, ")");
}

void kw_script_refusal_add_select(struct kw_script_refusal *refusal, struct kw_lua_scan call) {
    if (!add_database(refusal, call)) refusal->is_unconditional = true;
}

bool kw_script_refusal_applies(const struct kw_script_refusal *refusal, unsigned database, const struct kw_arg *argv,
                               size_t argc) {
    if (refusal->is_unconditional || (refusal->flushes_all && database != 0)) return true;
    if (refusal->selected_databases & ~(1U << database)) return true;
    for (uint64_t rest = refusal->selected_arguments; rest; rest &= rest - 1) {
        size_t at = (size_t)__builtin_ctzll(rest);
        long long number;
        if (at < argc && (!kw_arg_int(&argv[at], &number) || number != database)) return true;
    }
    return false;
}
