/* strptime() accepts too much: missing digits, spaces, and days that do not exist. So this reads the digits itself. */
#include "cli/backup/log/moment.h"

#include <ctype.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "cli/lib/report.h"

struct kw_moment_text kw_moment_format(int64_t ms) {
    struct kw_moment_text out;
    struct tm parts = {0};
    (void)gmtime_r(&(time_t){ms / 1000}, &parts);
    size_t len = strftime(out.text, sizeof(out.text), "%Y-%m-%dT%H:%M:%S", &parts);
    (void)snprintf(out.text + len, sizeof(out.text) - len, ".%03dZ", (int)(ms % 1000));
    return out;
}

/* Reads this many digits, and then one of `separators` unless that is empty. */
static bool take(const char **at, int digits, const char *separators, int *value) {
    *value = 0;
    for (int i = 0; i < digits; i++) {
        if (!isdigit((unsigned char)**at)) return false;
        *value = *value * 10 + (*(*at)++ - '0');
    }
    if (separators[0] == '\0') return true;
    return **at != '\0' && strchr(separators, *(*at)++) != NULL;
}

static bool take_zone(const char *at, int *offset_s) {
    int hours, minutes, sign = *at == '-' ? -1 : 1;
    *offset_s = 0;
    if (*at == 'Z' || *at == 'z') return at[1] == '\0';
    if (*at != '+' && *at != '-') return false;
    at++;
    if (!take(&at, 2, ":", &hours) || !take(&at, 2, "", &minutes)) return false;
    *offset_s = sign * (hours * 3600 + minutes * 60);
    return *at == '\0' && hours < 24 && minutes < 60;
}

bool kw_moment_parse(const char *text, int64_t *ms) {
    struct tm parts = {0};
    const char *at = text;
    if (!take(&at, 4, "-", &parts.tm_year) || !take(&at, 2, "-", &parts.tm_mon) ||
        !take(&at, 2, "Tt ", &parts.tm_mday) || !take(&at, 2, ":", &parts.tm_hour) ||
        !take(&at, 2, ":", &parts.tm_min) || !take(&at, 2, "", &parts.tm_sec))
        return false;
    int fraction_ms = 0, offset_s;
    if (*at == '.') {
        if (!isdigit((unsigned char)*++at)) return false;
        for (int scale = 100; isdigit((unsigned char)*at); scale /= 10) fraction_ms += scale * (*at++ - '0');
    }
    if (!take_zone(at, &offset_s) || parts.tm_hour > 23 || parts.tm_min > 59 || parts.tm_sec > 59) return false;

    parts.tm_year -= 1900;
    int month = --parts.tm_mon;
    *ms = ((int64_t)timegm(&parts) - offset_s) * 1000 + fraction_ms;
    return parts.tm_mon == month && *ms >= 0; /* a day that does not exist moves into another month */
}

bool kw_moment_parse_option(const char *option, const char *text, int64_t *ms) {
    if (kw_moment_parse(text, ms)) return true;
    return kw_report_error("Invalid time '%s' for %s. Pass a date, a time and a time zone, as in 2027-01-31T14:05:09Z "
                           "or 2027-01-31T15:05:09.250+01:00.",
                           text, option);
}

int64_t kw_moment_now_ms(void) {
    return (int64_t)(kw_clock_wall_us() / 1000);
}
