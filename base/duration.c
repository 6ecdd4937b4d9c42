/* Durations are whole microseconds and are never rounded: a timeout of 500ms must not become 0, which disables it. */
#include "base/duration.h"

#include <ctype.h>
#include <stdckdint.h>
#include <strings.h>

#include "base/arg.h"
#include "base/error.h"

static const struct {
    const char *suffix, *name;
    long long us;
} units[] = {
    {"us", "microseconds", KW_MICROSECOND}, {"ms", "milliseconds", KW_MILLISECOND}, {"s", "seconds", KW_SECOND},
    {"m", NULL, 60LL * KW_SECOND},          {"h", NULL, 3600LL * KW_SECOND},        {"d", NULL, 86400LL * KW_SECOND},
};

long long kw_duration_unit(const char *name) {
    for (size_t i = 0; name && i < KW_ARRAY_LEN(units); i++) {
        if (units[i].name && strcasecmp(units[i].name, name) == 0) return units[i].us;
    }
    return 0;
}

/* Appends the digits at *at to *number, and multiplies *scale by 10 for each. Returns false for none or on overflow. */
static bool take_digits(const char **at, const char *end, long long *number, long long *scale) {
    const char *start = *at;
    for (; *at < end && isdigit((unsigned char)**at); ++*at) {
        if (ckd_mul(number, *number, 10) || ckd_add(number, *number, **at - '0') ||
            (scale && ckd_mul(scale, *scale, 10)))
            return false;
    }
    return *at > start;
}

/* Parses one number and its unit. */
static int take_term(const char **at, const char *end, long long *us) {
    long long number = 0, scale = 1;
    if (!take_digits(at, end, &number, NULL)) return KW_EINVALID;
    if (*at < end && **at == '.') {
        ++*at;
        if (!take_digits(at, end, &number, &scale)) return KW_EINVALID;
    }
    struct kw_arg suffix = {*at, 0};
    for (; *at < end && !isdigit((unsigned char)**at); ++*at) suffix.len++;
    for (size_t i = 0; i < KW_ARRAY_LEN(units); i++) {
        if (!kw_arg_is(&suffix, units[i].suffix)) continue;
        if (ckd_mul(&number, number, units[i].us)) break;
        *us = number / scale;
        return number % scale == 0 ? 0 : KW_ERANGE;
    }
    return KW_EINVALID;
}

int kw_duration_parse(const char *text, size_t len, long long unit_us, long long *value) {
    KW_ASSERT(unit_us > 0);
    const char *end = text + len;
    long long total_us = 0;
    do {
        long long us;
        int rc = take_term(&text, end, &us);
        if (rc) return rc;
        if (ckd_add(&total_us, total_us, us)) return KW_EINVALID;
    } while (text < end);
    if (total_us % unit_us != 0) return KW_ERANGE;
    *value = total_us / unit_us;
    return 0;
}
