/* Prints a generated reference page. Usage: reference_page commands|proxy|meta */
#include <string.h>

#include "meta/settings/settings.h"
#include "proxy/settings/settings.h"
#include "tests/tools/reference/reference.h"

static void print_directives(struct kw_config *cfg, const struct kw_config_topic *topics) {
    kw_config_reference(cfg, topics, stdout);
    kw_config_free(cfg);
}

int main(int argc, char **argv) {
    const char *page = argc == 2 ? argv[1] : "";
    struct kw_settings proxy;
    struct kw_meta_settings meta;
    if (strcmp(page, "commands") == 0) {
        kw_command_reference_write(stdout);
    } else if (strcmp(page, "proxy") == 0) {
        print_directives(kw_config_new(kw_settings_rows, kw_settings_row_count, &proxy), kw_settings_topics);
    } else if (strcmp(page, "meta") == 0) {
        print_directives(kw_config_new(kw_meta_settings_rows, kw_meta_settings_row_count, &meta),
                         kw_meta_settings_topics);
    } else {
        fputs("Usage: reference_page commands|proxy|meta\n", stderr);
        return 2;
    }
    return fflush(stdout) != 0 || ferror(stdout);
}
