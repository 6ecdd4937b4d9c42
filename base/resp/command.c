/* The RESP command builder. Each argument is expanded twice, first to measure it, which avoids a temporary buffer. */
#include "base/resp/command.h"

#include <stdio.h>
#include <string.h>

/* Formats the integer conversion at `*format`, which follows the '%', into `digits`, and advances past it. */
static struct kw_arg take_integer(const char **format, va_list *values, char digits[KW_RESP_HEADER_MAX]) {
    size_t longs = strspn(*format, "l");
    bool is_size = **format == 'z';
    *format += longs + is_size;
    char type = *(*format)++;
    KW_ASSERT(type == 'd' || type == 'u');
    int len;
    if (type == 'd') {
        long long number = longs == 2         ? va_arg(*values, long long)
                           : longs || is_size ? va_arg(*values, long)
                                              : va_arg(*values, int);
        len = snprintf(digits, KW_RESP_HEADER_MAX, "%lld", number);
    } else {
        unsigned long long number = longs == 2         ? va_arg(*values, unsigned long long)
                                    : longs || is_size ? va_arg(*values, unsigned long)
                                                       : va_arg(*values, unsigned);
        len = snprintf(digits, KW_RESP_HEADER_MAX, "%llu", number);
    }
    return (struct kw_arg){digits, (size_t)len};
}

/* Returns the bytes of the literal text or the conversion at `*format`, and advances past it. */
static struct kw_arg take_piece(const char **format, va_list *values, char digits[KW_RESP_HEADER_MAX]) {
    const char *at = *format;
    if (at[0] != '%') {
        *format += strcspn(at, " %");
        return (struct kw_arg){at, (size_t)(*format - at)};
    }
    if (at[1] == '%' || at[1] == 's') {
        *format += 2;
        const char *text = at[1] == 's' ? va_arg(*values, const char *) : "%";
        return (struct kw_arg){text, strlen(text)};
    }
    if (strncmp(at, "%.*s", 4) == 0) {
        *format += 4;
        int len = va_arg(*values, int);
        const void *data = va_arg(*values, const char *);
        if (len == -1) return *(const struct kw_arg *)data; /* see KW_ARG() */
        KW_ASSERT(len >= 0);
        return (struct kw_arg){data, (size_t)len};
    }
    ++*format;
    return take_integer(format, values, digits);
}

/* Appends the argument that starts at `format` as a bulk string. Returns where it ends in the format. */
static const char *append_argument(struct kw_str *out, const char *format, va_list *values) {
    char digits[KW_RESP_HEADER_MAX];
    const char *end = format + strcspn(format, " ");
    size_t len = 0;
    va_list measured;
    va_copy(measured, *values);
    for (const char *at = format; at < end;) len += take_piece(&at, &measured, digits).len;
    va_end(measured);

    kw_str_append(out, digits, kw_str_format_resp_header(digits, '$', len));
    while (format < end) {
        struct kw_arg piece = take_piece(&format, values, digits);
        kw_str_append(out, piece.data, piece.len);
    }
    kw_str_append(out, "\r\n", 2);
    return end;
}

void kw_resp_command_vstart(struct kw_str *out, size_t more, const char *format, va_list values) {
    size_t argc = 1;
    for (const char *at = format; *at; at++) argc += *at == ' ';
    kw_str_resp_array(out, argc + more);
    va_list rest;
    va_copy(rest, values);
    while (argc--) format = append_argument(out, format, &rest) + 1;
    va_end(rest);
}

void kw_resp_command_start(struct kw_str *out, size_t more, const char *format, ...) {
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(out, more, format, values);
    va_end(values);
}

void kw_resp_command(struct kw_str *out, const char *format, ...) {
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(out, 0, format, values);
    va_end(values);
}

void kw_resp_command_append_args(struct kw_str *out, const struct kw_arg *argv, size_t argc) {
    for (size_t i = 0; i < argc; i++) kw_str_resp_bulk(out, argv[i].data, argv[i].len);
}

void kw_resp_command_argv(struct kw_str *out, const struct kw_arg *argv, size_t argc) {
    kw_str_resp_array(out, argc);
    kw_resp_command_append_args(out, argv, argc);
}
