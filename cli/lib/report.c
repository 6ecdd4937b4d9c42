/* Writes messages to standard error and standard output. Write errors are ignored. */
#include "cli/lib/report.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/secret.h"

enum { TAIL_LINES = 10, TAIL_BYTES = 4096 };

KW_PRINTF(2, 0) static void print_error(bool masks, const char *fmt, va_list args) {
    struct kw_str text = {0};
    kw_str_append_text(&text, "keyway-cli: ");
    kw_str_vprintf(&text, fmt, args);
    if (masks) kw_secret_mask_urls(text.data);
    (void)fflush(stdout);
    (void)fprintf(stderr, "%s\n", text.data);
    kw_str_deinit(&text);
}

bool kw_report_error(const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    print_error(true, fmt, args);
    va_end(args);
    return false;
}

void kw_report_key_error(const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    print_error(false, fmt, args);
    va_end(args);
}

static bool output_reserved;

void kw_report_reserve_output(void) {
    output_reserved = true;
}

void kw_report_progress(const char *fmt, ...) {
    FILE *to = output_reserved ? stderr : stdout;
    va_list args;
    va_start(args, fmt);
    (void)vfprintf(to, fmt, args);
    va_end(args);
    (void)fputc('\n', to);
    (void)fflush(to);
}

void kw_report_log_tail(const char *path) {
    char text[TAIL_BYTES + 1];
    FILE *file = fopen(path, "re");
    if (file == NULL) return;
    if (fseek(file, -TAIL_BYTES, SEEK_END) != 0) (void)fseek(file, 0, SEEK_SET); /* a shorter file */
    size_t len = fread(text, 1, TAIL_BYTES, file);
    (void)fclose(file);
    while (len > 0 && text[len - 1] == '\n') len--;
    text[len] = '\0';
    if (len == 0) return;

    char *from = text + len;
    for (unsigned lines = 0; from > text; from--) {
        if (from[-1] == '\n' && ++lines == TAIL_LINES) break;
    }
    (void)fprintf(stderr, "Last lines of %s:\n", path);
    char *save = NULL;
    for (char *line = strtok_r(from, "\n", &save); line != NULL; line = strtok_r(NULL, "\n", &save)) {
        (void)fprintf(stderr, "    %s\n", line);
    }
}

void kw_report_output(struct kw_str *text) {
    if (text->len > 0) (void)fputs(text->data, stdout);
    (void)fflush(stdout);
    kw_str_deinit(text);
}
