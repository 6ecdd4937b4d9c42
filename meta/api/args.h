/* Parses command arguments. Functions that take `out` or `call` write an error when they fail. No I/O. */
#pragma once

#include "meta/api/api.h"

bool kw_api_args_u64(const struct kw_arg *arg, uint64_t *out);
bool kw_api_args_hex_id(const struct kw_arg *arg, unsigned char out[KW_REQUEST_ID_SIZE]);
bool kw_api_args_parse_u64(struct kw_api_call *call, const struct kw_arg *arg, uint64_t *value);
/* Parses call->args[index] as a number up to `max`. Any other value is a syntax error. */
bool kw_api_args_parse_number(struct kw_api_call *call, size_t index, uint64_t max, uint64_t *value);
/* Parses an optional `keyword` as the last argument, at index `at`. */
bool kw_api_args_parse_flag(struct kw_api_call *call, size_t at, const char *keyword, bool *given);
/* Parses [EXPECT version|ABSENT]. */
bool kw_api_args_parse_expect(struct kw_str *out, const struct kw_arg *args, size_t count, bool may_be_absent,
                              uint64_t *expect);
bool kw_api_args_find_table(struct kw_str *out, const struct kw_arg *name, enum kw_meta_table *table);
/* Checks the sizes of a key and a value, which may be NULL. */
bool kw_api_args_fit_table(struct kw_str *out, enum kw_meta_table table, const struct kw_arg *key,
                           const struct kw_arg *value);
/* Checks that a setting may be stored cluster-wide. Rejects secrets and 'lock-prefix'. */
bool kw_api_args_check_cluster_setting(struct kw_str *out, const struct kw_arg *name);
/* Returns the index of the node with that ID or address, or -1. */
int kw_api_args_find_node(struct kw_api_call *call, const struct kw_map *map, const struct kw_arg *name);

int kw_api_args_echo_len(const struct kw_arg *arg); /* truncated length for "%.*s" in errors */
