/* Compares and parses arguments. See arg.h. */
#include "base/arg.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

long long kw_signed_digits(const char *at, const char *end) {
    char text[24] = "";
    for (size_t i = 0; at < end && i < sizeof(text) - 1; i++) text[i] = *at++;
    return strtoll(text, NULL, 10);
}

bool kw_arg_is(const struct kw_arg *arg, const char *word) {
    return arg->data && arg->len == strlen(word) && strncasecmp(arg->data, word, arg->len) == 0;
}

bool kw_arg_is_option(const struct kw_arg *arg, const char *word) {
    size_t len = strlen(word);
    if (!arg->data || arg->len < len || (arg->len > len && arg->data[len])) return false;
    return strncasecmp(arg->data, word, len) == 0;
}

bool kw_arg_int(const struct kw_arg *arg, long long *out) {
    char text[32];
    if (arg->len == 0 || arg->len >= sizeof(text)) return false;
    memcpy(text, arg->data, arg->len);
    text[arg->len] = '\0';
    char first = text[text[0] == '-']; /* strtoll() would also take blanks, a plus sign and zeros in front */
    if ((first < '1' || first > '9') && strcmp(text, "0") != 0) return false;
    char *end;
    errno = 0;
    *out = strtoll(text, &end, 10);
    return errno != ERANGE && end == text + arg->len;
}
